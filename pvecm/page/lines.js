// Line ends, which a text field does not keep.

/**
 * The text of a field with the line ends of the file that it was filled from. New lines get the end
 * that most lines have.
 * @param {string} edited
 * @param {string} original
 */
export function withLineEnds(edited, original) {
  const parts = original.split(/(\r\n|\r|\n)/);
  const old = parts.filter((_, at) => at % 2 === 0);
  const ends = parts.filter((_, at) => at % 2 === 1);
  const count = (/** @type {string} */ end) => ends.filter((it) => it === end).length;
  const usual = ['\r\n', '\r'].reduce((best, end) => (count(end) > count(best) ? end : best), '\n');
  const lines = edited.split('\n');
  const [start, tail] = common(old, lines);
  /** @type {Map<string, number[]>} Where the lines in between were, last first. */
  const places = new Map();
  for (let at = old.length - tail - 1; at >= start; at -= 1) {
    const line = old[at] ?? '';
    if (!places.has(line)) places.set(line, []);
    places.get(line)?.push(at);
  }
  const added = lines.length - old.length;
  const endOf = (/** @type {string} */ line, /** @type {number} */ at) => {
    if (at < start) return ends[at];
    if (at >= lines.length - tail) return ends[at - added];
    return ends[places.get(line)?.pop() ?? (added === 0 ? at : -1)];
  };
  const whole = lines.map(
    (line, at) => line + (at < lines.length - 1 ? (endOf(line, at) ?? usual) : ''),
  );
  // A lone CR and the LF of an empty line after it would become one line end.
  return whole
    .map((line, at) => (line === '\n' && whole[at - 1]?.endsWith('\r') ? '\r' : line))
    .join('');
}

/**
 * How many lines are the same at the start, and how many others at the end.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {[number, number]}
 */
export function common(before, after) {
  let start = 0;
  while (start < before.length && before[start] === after[start]) start += 1;
  let end = 0;
  const most = Math.min(before.length, after.length) - start;
  while (end < most && before.at(-1 - end) === after.at(-1 - end)) end += 1;
  return [start, end];
}

// Differences, as the commands print them.

import { element } from './element.js';

/** @param {string} text Unified diffs, with sentences before or between them. */
export function diffOf(text) {
  const shown = element('div', { class: 'log diff', tabIndex: 0 });
  // Lines that the hunk still has on each side; a line of content may look like a heading.
  let [before, after] = [0, 0];
  for (const line of text.replace(/\n$/, '').split('\n')) {
    const hunk = /^@@ -\d+(?:,(\d+))? \+\d+(?:,(\d+))? @@/.exec(line);
    if (line.startsWith('\\')) {
      shown.append(element('span', { class: 'hint' }, line));
    } else if (before + after > 0) {
      if (!line.startsWith('+')) before -= 1;
      if (!line.startsWith('-')) after -= 1;
      if (line.startsWith('-')) shown.append(element('del', {}, line.slice(1)));
      else if (line.startsWith('+')) shown.append(element('ins', {}, line.slice(1)));
      else shown.append(element('span', {}, ` ${line}`));
    } else if (hunk) {
      [before, after] = [Number(hunk[1] ?? 1), Number(hunk[2] ?? 1)];
      shown.append(element('span', { class: 'hint' }, line));
    } else if (!/^(---|\+\+\+) /.test(line)) {
      shown.append(element('p', {}, line));
    }
  }
  return shown;
}

// Recent changes of the files, and the versions of one: to compare and to restore.

import { get, post } from './api.js';
import { ask, element, message } from './element.js';

/**
 * @typedef {{path: string, version: string | null, time: number, node: string, user: string,
 *   command: string, size: number | null, current: boolean, note: string}} Change
 */

/**
 * @param {string[]} names
 * @returns {import('./main.js').View}
 */
export function historyView(names) {
  const path = names.join('/');
  const place = element('div', {}, element('p', { class: 'busy' }, 'Reading…'));
  const result = element('div', { class: 'stack', 'aria-live': 'polite' });
  /** @param {() => Promise<unknown>} action */
  const run = (action) =>
    action().catch((failure) => {
      result.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    });
  const read = async () => {
    /** @type {Change[]} */
    const changes = await get('/pvecm/history', { path }).finally(() => place.replaceChildren());
    place.append(table(changes.map(row)));
  };
  /** @param {Change} change */
  const compare = async (change) => {
    /** @type {Record<string, string>} */
    const since = change.current ? {} : { version: change.version ?? '' };
    const { diff } = await get('/pvecm/diff', { path: change.path, ...since });
    const what = change.current ? 'Last change' : `Changes since version ${change.version}`;
    result.replaceChildren(
      element(
        'section',
        { class: 'panel stack' },
        element('h2', { class: 'path' }, `${what} of ${change.path}`),
        diffOf(diff),
      ),
    );
    result.scrollIntoView({ block: 'nearest' });
  };
  /** @param {Change} change */
  const restore = async ({ path, version }) => {
    const text = `${path} gets the content of version ${version} on all nodes. The present content stays in the history.`;
    if (!(await ask('Restore this version?', 'Restore', element('p', {}, text)))) return;
    await post('/pvecm/restore', { path, version: version ?? '' });
    await read();
    result.replaceChildren(
      element('p', { role: 'status' }, `Restored version ${version} of ${path}`),
    );
  };
  /** @param {Change} change */
  const row = (change) => {
    /** @type {(verb: string, action: (change: Change) => Promise<void>) => HTMLElement} */
    const button = (verb, action) => {
      const label = `${verb} version ${change.version} of ${change.path}`;
      const made = element('button', { type: 'button', 'aria-label': label }, verb);
      made.addEventListener('click', () => run(() => action(change)));
      return made;
    };
    const buttons = change.size === null ? [] : [button('Compare', compare)];
    if (change.size !== null && !change.current) buttons.push(button('Restore', restore));
    return element(
      'tr',
      {},
      ...cells(change),
      element('td', {}, element('div', { class: 'actions' }, ...buttons)),
    );
  };
  run(read);
  const title = path ? `History of ${path}` : 'Recent changes';
  return { title, content: [element('h1', { class: 'path' }, title), result, place] };
}

/** @param {string} path */
export function historyLink(path) {
  return `#/history/${path.split('/').map(encodeURIComponent).join('/')}`;
}

/** @param {Change} change */
function cells(change) {
  const time = new Date(change.time * 1000);
  const by = change.command === '-' ? change.node : `${change.command} on ${change.node}`;
  return [
    element(
      'td',
      { class: 'path' },
      element('a', { href: historyLink(change.path) }, change.path),
      element('p', { class: 'hint' }, change.note),
    ),
    element(
      'td',
      {},
      time.toLocaleString([], { dateStyle: 'medium', timeStyle: 'medium' }),
      element('p', { class: 'hint' }, by),
    ),
  ];
}

/** @param {HTMLElement[]} rows */
function table(rows) {
  if (rows.length === 0) return element('p', { class: 'hint' }, 'No changes are known.');
  const columns = ['File', 'Changed', 'Version'].map((name) =>
    element('th', { scope: 'col' }, name),
  );
  return element(
    'section',
    { class: 'panel' },
    element(
      'table',
      {},
      element('thead', {}, element('tr', {}, ...columns)),
      element('tbody', {}, ...rows),
    ),
  );
}

/** @param {string} diff A unified diff, or a sentence about a file that is not text. */
function diffOf(diff) {
  if (!diff.startsWith('--- ')) return element('p', {}, diff || 'The content is the same.');
  const shown = element('div', { class: 'log' });
  for (const line of diff.split('\n').slice(2, -1)) {
    if (line.startsWith('-')) shown.append(element('del', {}, line.slice(1)));
    else if (line.startsWith('+')) shown.append(element('ins', {}, line.slice(1)));
    else shown.append(element('span', {}, line.startsWith(' ') ? ` ${line}` : line));
  }
  return shown;
}

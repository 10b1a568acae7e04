// Recent changes of the files, and the versions of one: to compare and to restore.

import { ApiError, get, post } from './api.js';
import { diffOf } from './diff.js';
import { ask, element, message, moment, pathOf, table } from './element.js';

/**
 * @typedef {{path: string, version: string | null, time: number, node: string, user: string,
 *   command: string, task_user: string | null, size: number | null, current: boolean,
 *   note: string, seen: number}} Change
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
    action().catch(async (failure) => {
      // The list may be outdated. If it cannot be read either, the first failure says more.
      if (failure instanceof ApiError && failure.status === 409) await read().catch(() => {});
      result.replaceChildren(element('p', { class: 'failure', role: 'alert' }, message(failure)));
      result.scrollIntoView({ block: 'nearest' });
    });
  const read = async () => {
    /** @type {Change[]} */
    const changes = await get('/pvecm/history', { path }).finally(() => place.replaceChildren());
    const columns = ['File', 'Version', 'Changed', ''];
    const rows = changes.map((change) => row(change, isUndoable(change, changes)));
    place.append(table(columns, rows, 'No changes are known.'));
  };
  /** @param {Change} change */
  const compare = async (change) => {
    /** @type {Record<string, string>} */
    const since = change.current ? {} : { version: change.version ?? '' };
    const seen = String(change.seen);
    const { diff } = await get('/pvecm/diff', { path: change.path, seen, ...since });
    const what = change.current
      ? `Version ${change.version}, the last change`
      : `Changes since version ${change.version}`;
    result.replaceChildren(
      element(
        'section',
        { class: 'panel stack' },
        element('h2', {}, `${what} of `, pathOf(change.path)),
        diffOf(diff || 'The content is the same.'),
      ),
    );
    result.scrollIntoView({ block: 'nearest' });
  };
  /** @param {Change} change */
  const restore = async ({ path, version, seen }) => {
    const text = `${path} gets the content of version ${version} on all nodes. The current content stays in the history.`;
    const wanted = { path, version: version ?? '', seen: String(seen) };
    const preview = await get('/pvecm/restore', wanted);
    if (!(await ask('Restore this version?', 'Restore', element('p', {}, text)))) return;
    if (!(await acceptsEffects(preview.text, 'Restore'))) return;
    await post('/pvecm/restore', wanted);
    await read();
    result.replaceChildren(
      element('p', { class: 'done', role: 'status' }, `Restored version ${version} of ${path}`),
    );
  };
  /** @param {Change} change */
  const undelete = async (change) => {
    const path = change.path.slice(0, -1);
    const { before, text } = await get('/pvecm/undelete', { path });
    const about = ` comes back on all nodes as it was before version ${before}:`;
    const preview = [element('p', {}, pathOf(path), about), planOf(text)];
    if (!(await ask('Restore this directory?', 'Restore', ...preview))) return;
    await post('/pvecm/undelete', { path, before: String(before) });
    await read();
    result.replaceChildren(element('p', { class: 'done', role: 'status' }, `Restored ${path}`));
  };
  /**
   * @param {Change} change
   * @param {boolean} canUndelete
   */
  const row = (change, canUndelete) => {
    /** @type {(verb: string, action: (change: Change) => Promise<void>, what?: string) => HTMLElement} */
    const button = (verb, action, what = `version ${change.version} of ${change.path}`) => {
      const click = () => run(() => action(change));
      const label = `${verb} ${what}`;
      return element(
        'button',
        { type: 'button', class: 'small', 'aria-label': label, click },
        verb,
      );
    };
    const buttons = change.size === null ? [] : [button('Compare', compare)];
    if (change.size !== null && !change.current) buttons.push(button('Restore', restore));
    if (canUndelete) buttons.push(button('Restore directory', undelete, change.path));
    return [...cells(change), [element('div', { class: 'actions' }, ...buttons)]];
  };
  run(read);
  const title = path ? `History of ${path}` : 'Recent changes';
  return {
    title,
    content: [element('h1', {}, path ? ['History of ', pathOf(path)] : title), result, place],
  };
}

/** @param {string} path */
export function historyLink(path) {
  return `#/history/${path.split('/').map(encodeURIComponent).join('/')}`;
}

/**
 * Whether a change is the removal of a directory that is still gone, and was not part of a larger one.
 * @param {Change} change
 * @param {Change[]} all The newest first.
 */
function isUndoable(change, all) {
  const isGone = (/** @type {Change} */ it) =>
    it.path.endsWith('/') &&
    it.note.startsWith('removed') &&
    all.find(({ path }) => path === it.path) === it;
  const isAbove = (/** @type {Change} */ it) => it !== change && change.path.startsWith(it.path);
  return isGone(change) && !all.some((it) => isAbove(it) && isGone(it));
}

/** @param {string} text The changes that a restore would make, one line each, and their number. */
function planOf(text) {
  const lines = text.split('\n').filter((line) => line && !line.startsWith('changes: '));
  return element('ul', { class: 'log' }, ...lines.map((line) => element('li', {}, pathOf(line))));
}

/**
 * Asks before a restore or a save that changes more than its file.
 * @param {string} text Its preview: the warnings, and for a restore also the file and the count.
 * @param {string} verb
 */
export async function acceptsEffects(text, verb) {
  const lines = text.split('\n').filter((line) => line && !/^(write {3}|changes: )/.test(line));
  if (lines.length === 0) return true;
  const sentences = lines.map((line) => line.replace(/^warning: /, ''));
  const question = sentences.every((line) => /^this (adds|drops) nodes /.test(line))
    ? 'Change the nodes of the cluster?'
    : 'Change more than the file?';
  const effects = sentences.map((line) =>
    element('p', {}, `${line.charAt(0).toUpperCase()}${line.slice(1)}.`),
  );
  return (await ask(question, verb, ...effects)) !== null;
}

/** @param {Change} change */
function cells({ path, note, version, time, command, task_user, node }) {
  const author = task_user ? `${command} by ${task_user}` : command;
  return [
    [
      element('a', { href: historyLink(path) }, pathOf(path)),
      element('p', { class: 'hint' }, note),
    ],
    [element('span', { class: 'version' }, version ?? '–')],
    [
      moment(time),
      element('p', { class: 'hint' }, command === '-' ? node : `${author} on ${node}`),
    ],
  ];
}

// Files in /etc/pve: to look at and to edit.

import { ApiError, get, post, put } from './api.js';
import { conflictNotice } from './conflicts.js';
import { element, failurePlace, message, showErrors } from './element.js';
import { acceptsEffects } from './history.js';
import { common, withLineEnds } from './lines.js';
import { fileLink, nameActions } from './names.js';

/**
 * @typedef {{name: string, type: 'file' | 'directory', size: number, modified: number,
 *   secret: boolean}} Entry
 * @typedef {{content: string, digest: string, editable: boolean, removable: boolean}} Opened
 * @typedef {ReturnType<typeof fileEditor>} Editor
 */

/** The statuses for a file that exists, but is too large or not text. */
const NOT_SHOWN = [413, 415];

/**
 * The editor with unsaved text of a file that was just renamed, for the view of its new path.
 * @type {Editor | null}
 */
let passed = null;

/**
 * @param {string[]} path
 * @returns {import('./main.js').View}
 */
export function filesView(path) {
  const whole = path.join('/');
  const place = element('div', { class: 'stack' }, element('p', { class: 'busy' }, 'Reading…'));
  /** @type {Editor | null} */
  let editor = null;
  /** @param {Editor} opened */
  const edit = (opened) => {
    editor = opened;
    const pass = (/** @type {string[]} */ to) => {
      if (!opened.isChanged()) return;
      opened.moveTo(to.join('/'));
      [passed, editor] = [opened, null];
    };
    const actions = nameActions(path, opened.isRemovable ? 'file' : 'fixed', pass);
    place.replaceChildren(actions, conflictNotice(whole), opened.form);
  };
  const read = async () => {
    try {
      const found = await get('/pvecm/files', { path: whole });
      if (found.type === 'file') edit(fileEditor(whole, found));
      else place.replaceChildren(nameActions(path, 'directory'), ...directory(path, found));
    } catch (failure) {
      place.replaceChildren(...unopened(path, failure));
    }
  };
  if (passed?.path() === whole) edit(passed);
  else read();
  passed = null;
  return {
    title: path.at(-1) ?? 'Files',
    content: [element('h1', { class: 'path' }, ...crumbs(path)), place],
    isChanged: () => editor?.isChanged() ?? false,
  };
}

/**
 * Why a path cannot be opened, with what can be done without its content.
 * @param {string[]} path
 * @param {unknown} failure
 */
function unopened(path, failure) {
  const status = failure instanceof ApiError ? failure.status : 0;
  if (NOT_SHOWN.includes(status)) {
    const why = element('p', { class: 'notice' }, message(failure));
    return [nameActions(path, 'file'), conflictNotice(path.join('/')), why];
  }
  const why = element('p', { class: 'failure' }, message(failure));
  return status === 404 ? [nameActions(path, 'fixed'), why] : [why];
}

/** @param {string[]} path */
function crumbs(path) {
  const names = ['/etc/pve', ...path];
  return names.flatMap((name, depth) => [
    depth > 0 ? '/' : '',
    element('wbr'),
    depth === names.length - 1
      ? name
      : element('a', { href: fileLink(path.slice(0, depth)) }, name),
  ]);
}

/**
 * @param {string[]} path
 * @param {{entries: Entry[], unlisted: number}} listing
 */
function directory(path, { entries, unlisted }) {
  const hint = (/** @type {string} */ text) => element('p', { class: 'hint' }, text);
  if (entries.length + unlisted === 0) return [hint('This directory is empty.')];
  const count = unlisted === 1 ? '1 name is' : `${unlisted} names are`;
  return [
    ...(entries.length > 0 ? [entryTable(path, entries)] : []),
    ...(unlisted > 0 ? [hint(`${count} not UTF-8, and not listed: use a shell on the node.`)] : []),
  ];
}

/**
 * @param {string[]} path
 * @param {Entry[]} entries
 */
function entryTable(path, entries) {
  const rank = (/** @type {Entry} */ entry) => (entry.type === 'directory' ? 0 : 1);
  entries.sort(
    (a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, 'en', { numeric: true }),
  );
  const rows = entries.map((entry) => {
    const name = entry.type === 'directory' ? `${entry.name}/` : entry.name;
    const modified = new Date(entry.modified * 1000);
    return element(
      'tr',
      {},
      element(
        'td',
        {},
        entry.secret ? name : element('a', { href: fileLink([...path, entry.name]) }, name),
      ),
      element('td', { class: 'number' }, sizeOf(entry)),
      element(
        'td',
        { class: 'number' },
        modified.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' }),
      ),
    );
  });
  const columns = ['Name', 'Size', 'Modified'].map((name) => element('th', { scope: 'col' }, name));
  return element(
    'section',
    { class: 'panel' },
    element(
      'table',
      { class: 'files' },
      element('thead', {}, element('tr', {}, ...columns)),
      element('tbody', {}, ...rows),
    ),
  );
}

/** @param {Entry} entry */
function sizeOf(entry) {
  if (entry.secret) return 'secret';
  if (entry.type === 'directory') return '';
  return entry.size < 1024 ? `${entry.size} B` : `${(entry.size / 1024).toFixed(1)} KiB`;
}

/**
 * @param {string} path
 * @param {Opened} opened
 */
function fileEditor(path, opened) {
  let { content, digest } = opened;
  /** Whether the file has gone, and the next save creates it. */
  let isGone = false;
  const text = element('textarea', {
    class: 'editor',
    value: content,
    'aria-label': path,
    readOnly: !opened.editable,
    spellcheck: false,
    wrap: 'off',
    rows: Math.min(Math.max(content.split('\n').length + 1, 8), 32),
  });
  // The field has its own idea of line ends.
  let shown = text.value;
  const written = () => withLineEnds(text.value, content);
  const save = element('button', { class: 'primary', disabled: true }, 'Save');
  const saved = element('span', { role: 'status' });
  const changes = element('div', { class: 'stack', 'aria-live': 'polite' });
  const actions = opened.editable
    ? element('div', { class: 'actions' }, save, saved)
    : element('p', { class: 'hint' }, 'The cluster maintains this file. It is read-only here.');
  const form = element('form', { class: 'panel' }, text, changes, failurePlace(), actions);
  let isSaving = false;
  const update = () => {
    save.disabled = isSaving || text.value === shown;
  };
  text.addEventListener('input', () => {
    update();
    saved.replaceChildren();
  });
  const write = async () => {
    if (isGone) {
      isGone = false;
      ({ digest } = await post('/pvecm/files', { path }));
    }
    const sent = { path, content: written(), digest };
    const typed = text.value;
    if (path === 'corosync.conf') {
      const preview = await put('/pvecm/files', { ...sent, 'dry-run': '1' });
      if (!(await acceptsEffects(preview.text, 'Save'))) return;
    }
    const result = await put('/pvecm/files', sent);
    [content, digest, shown] = [sent.content, result.digest, typed];
    if (text.value === shown) saved.replaceChildren('Saved');
  };
  /**
   * Says what others have done to the file, so that the next save can succeed.
   * @param {unknown} failure
   */
  const catchUp = async (failure) => {
    if (!(failure instanceof ApiError && [404, 409].includes(failure.status))) throw failure;
    isGone = failure.status === 404;
    if (isGone) return changes.replaceChildren(gone(path));
    const current = await get('/pvecm/files', { path });
    changes.replaceChildren(...conflict(path, content, current.content));
    [content, digest] = [current.content, current.digest];
  };
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    changes.replaceChildren();
    isSaving = true;
    update();
    try {
      await write().catch(catchUp);
    } catch (failure) {
      showErrors(form, failure);
    } finally {
      isSaving = false;
      update();
    }
  });
  return {
    form,
    isRemovable: opened.removable,
    isChanged: () => text.value !== shown,
    path: () => path,
    moveTo: (/** @type {string} */ to) => {
      path = to;
      text.setAttribute('aria-label', to);
    },
  };
}

/** @param {string} path */
function gone(path) {
  const notice =
    `'${path}' was deleted or renamed since you opened it. Save again to create it with your ` +
    'text; its directory must exist.';
  return element('p', { class: 'notice', role: 'alert' }, notice);
}

/**
 * Tells what others have changed while the file was open here.
 * @param {string} path
 * @param {string} before
 * @param {string} after
 */
function conflict(path, before, after) {
  const notice =
    `'${path}' has changed since you opened it, and was not overwritten. Apply these changes to your ` +
    'text too, then save it again.';
  const lines = difference(before.split('\n'), after.split('\n'));
  return [
    element('p', { class: 'notice', role: 'alert' }, notice),
    element('div', { class: 'log' }, ...lines.map(([kind, line]) => element(kind, {}, line))),
  ];
}

/**
 * The lines between the first and the last change.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {['del' | 'ins', string][]}
 */
export function difference(before, after) {
  const [start, end] = common(before, after);
  const middle = (/** @type {string[]} */ lines) => lines.slice(start, lines.length - end);
  return [
    ...middle(before).map((line) => /** @type {['del', string]} */ (['del', line])),
    ...middle(after).map((line) => /** @type {['ins', string]} */ (['ins', line])),
  ];
}

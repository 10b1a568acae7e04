// Files in /etc/pve: to look at and to edit.

import { ApiError, get, put } from './api.js';
import { conflictNotice } from './conflicts.js';
import { element, failurePlace, message, showErrors } from './element.js';
import { common, withLineEnds } from './lines.js';
import { fileLink, nameActions } from './names.js';

/**
 * @typedef {{name: string, type: 'file' | 'directory', size: number, modified: number,
 *   secret: boolean}} Entry
 */

/**
 * @param {string[]} path
 * @returns {import('./main.js').View}
 */
export function filesView(path) {
  const place = element('div', { class: 'stack' }, element('p', { class: 'busy' }, 'Reading…'));
  /** @type {{isChanged: () => boolean} | null} */
  let editor = null;
  const read = async () => {
    try {
      const found = await get('/pvecm/files', { path: path.join('/') });
      if (found.type === 'directory') {
        place.replaceChildren(nameActions(path, true), directory(path, found.entries));
      } else {
        const opened = fileEditor(path.join('/'), found);
        editor = opened;
        place.replaceChildren(
          nameActions(path, false),
          conflictNotice(path.join('/')),
          opened.form,
        );
      }
    } catch (failure) {
      place.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    }
  };
  read();
  return {
    title: path.at(-1) ?? 'Files',
    content: [element('h1', { class: 'path' }, ...crumbs(path)), place],
    isChanged: () => editor?.isChanged() ?? false,
  };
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
 * @param {Entry[]} entries
 */
function directory(path, entries) {
  const rank = (/** @type {Entry} */ entry) => (entry.type === 'directory' ? 0 : 1);
  entries.sort(
    (a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, 'en', { numeric: true }),
  );
  if (entries.length === 0) return element('p', { class: 'hint' }, 'This directory is empty.');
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
 * @param {{content: string, digest: string}} opened
 */
function fileEditor(path, opened) {
  let { content, digest } = opened;
  const text = element('textarea', {
    class: 'editor',
    value: content,
    'aria-label': path,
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
  const actions = element('div', { class: 'actions' }, save, saved);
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
    const sent = { path, content: written(), digest };
    const typed = text.value;
    const result = await put('/pvecm/files', sent);
    [content, digest, shown] = [sent.content, result.digest, typed];
    if (text.value === shown) saved.replaceChildren('Saved');
  };
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    changes.replaceChildren();
    isSaving = true;
    update();
    try {
      await write().catch(async (failure) => {
        if (!(failure instanceof ApiError && failure.status === 409)) throw failure;
        const current = await get('/pvecm/files', { path });
        changes.replaceChildren(...conflict(path, content, current.content));
        [content, digest] = [current.content, current.digest];
      });
    } catch (failure) {
      showErrors(form, failure);
    } finally {
      isSaving = false;
      update();
    }
  });
  return { form, isChanged: () => text.value !== shown };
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

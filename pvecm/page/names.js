// Creates, renames and deletes files and directories.

import { post, remove } from './api.js';
import { ask, element, field, message } from './element.js';
import { historyLink } from './history.js';

/** @param {string[]} path */
export function fileLink(path) {
  return `#/files/${path.map(encodeURIComponent).join('/')}`;
}

/**
 * The buttons for a file or directory.
 * @param {string[]} path
 * @param {'directory' | 'file' | 'fixed'} kind A fixed file cannot be renamed or deleted.
 * @param {(to: string[]) => void} [renamed] Runs before the new path is shown.
 */
export function nameActions(path, kind, renamed) {
  const isDirectory = kind === 'directory';
  const whole = path.join('/');
  const failure = element('p', { class: 'failure', role: 'alert', hidden: true });
  /**
   * @param {string} label
   * @param {() => Promise<string[] | null>} action Returns the path to show next.
   */
  const button = (label, action) => {
    const made = element('button', { type: 'button' }, label);
    made.addEventListener('click', async () => {
      failure.hidden = true;
      try {
        const next = await action();
        if (next) location.hash = fileLink(next);
      } catch (error) {
        failure.textContent = message(error);
        failure.hidden = false;
      }
    });
    return made;
  };
  /** @param {'file' | 'directory'} type */
  const create = (type) =>
    button(`New ${type}`, async () => {
      const name = await askName(`New ${type}`, 'Create', 'Name', '');
      if (name) await post('/pvecm/files', { path: [...path, name].join('/'), type });
      return name ? [...path, ...name.split('/')] : null;
    });
  const rename = button('Rename', async () => {
    const to = await askName(`Rename ${path.at(-1)}`, 'Rename', 'Path in /etc/pve', whole);
    if (!to || to === whole) return null;
    await post('/pvecm/rename', { path: whole, to });
    const next = to.split('/').filter(Boolean);
    renamed?.(next);
    return next;
  });
  const deletion = button('Delete', async () => {
    const text = `${whole} is deleted on all nodes. Its history keeps it.`;
    if (!(await ask(`Delete ${path.at(-1)}?`, 'Delete', element('p', {}, text)))) return null;
    await remove('/pvecm/files', { path: whole });
    return path.slice(0, -1);
  });
  const actions = [
    ...(isDirectory ? [create('file'), create('directory')] : []),
    ...(whole && kind !== 'fixed' ? [rename, deletion] : []),
    element('a', { href: historyLink(whole) }, isDirectory ? 'Recent changes' : 'Earlier versions'),
  ];
  return element(
    'div',
    { class: 'stack' },
    element('div', { class: 'actions' }, ...actions),
    failure,
  );
}

/**
 * @param {string} title
 * @param {string} verb
 * @param {string} label
 * @param {string} value
 */
async function askName(title, verb, label, value) {
  const input = element('input', { name: 'name', value, required: true, spellcheck: false });
  const answer = ask(title, verb, field(label, input));
  // Nothing is lost by this question, so Enter confirms it.
  const confirm = input.form?.querySelector('button[value=yes]');
  if (confirm instanceof HTMLButtonElement) {
    confirm.className = 'primary';
    input.addEventListener('keydown', (event) => {
      if (event.key !== 'Enter') return;
      event.preventDefault();
      confirm.click();
    });
  }
  input.focus();
  return String((await answer)?.get('name') ?? '');
}

// Elements of the page. Texts only ever become text nodes and attributes, never HTML.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {{level: 'ok' | 'warn' | 'fail' | 'unknown', text: string}} Mark */
/** @typedef {{text?: string, command?: string}[]} Advice */

let lastId = 0;

/**
 * Creates an element. Properties that are functions are event listeners, `class` and names with a
 * hyphen are attributes.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} name
 * @param {Record<string, unknown>} [properties]
 * @param {(Child | Child[])[]} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function element(name, properties = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (typeof value === 'function') {
      made.addEventListener(key, /** @type {EventListener} */ (value));
    } else if (key in made && !key.includes('-')) {
      Reflect.set(made, key, value);
    } else if (value !== undefined && value !== false) {
      made.setAttribute(key, String(value));
    }
  }
  made.append(...nodes(children.flat()));
  return made;
}

/**
 * @param {Child[]} children
 * @returns {(Node | string)[]}
 */
export function nodes(children) {
  return children
    .filter((child) => child !== false && child !== null && child !== undefined)
    .map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Advice, with its commands set as code.
 * @param {Advice} parts
 * @returns {Child[]}
 */
export function advised(parts) {
  return parts.map(({ text, command }) =>
    command ? element('code', { class: 'command' }, command) : text,
  );
}

/**
 * A labelled form field, with room for a hint and an error.
 * @param {string} label
 * @param {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} input
 * @param {Child | Child[]} [hint]
 */
export function field(label, input, hint) {
  lastId += 1;
  input.id = `field-${lastId}`;
  const error = element('p', { class: 'error', id: `error-${lastId}`, hidden: true });
  const described = [error.id];
  const parts = [element('label', { htmlFor: input.id }, label), input, error];
  if (hint) {
    const note = element('p', { class: 'hint', id: `hint-${lastId}` }, hint);
    described.push(note.id);
    parts.push(note);
  }
  input.setAttribute('aria-describedby', described.join(' '));
  return element('div', { class: 'field' }, ...parts);
}

/**
 * Shows what the API rejected: errors of fields at the fields, everything else below the form.
 * @param {HTMLFormElement} form
 * @param {unknown} [failure]
 */
export function showErrors(form, failure) {
  const errors = new Map(Object.entries(/** @type {any} */ (failure)?.errors ?? {}));
  /** @type {HTMLElement | null} */
  let first = null;
  for (const input of form.querySelectorAll('input, select, textarea')) {
    const name = input.getAttribute('name') ?? '';
    const place = document.getElementById(input.id.replace('field-', 'error-'));
    const text = errors.get(name);
    errors.delete(name);
    if (place) {
      place.textContent = sentence(text ?? '');
      place.hidden = !text;
      input.setAttribute('aria-invalid', String(Boolean(text)));
      if (text && input instanceof HTMLElement) first ??= input;
    }
  }
  const rest = [...errors].map(([name, text]) => `${name}: ${text}`);
  if (failure && !first) rest.unshift(message(failure));
  const place = form.querySelector('.failure');
  if (place instanceof HTMLElement) {
    place.replaceChildren(rest.join('\n'));
    place.hidden = rest.length === 0;
  }
  first?.focus();
}

/**
 * Whether something has been entered in a form whose fields were empty.
 * @param {HTMLFormElement} form
 */
export function isFilled(form) {
  return [...new FormData(form).values()].some(Boolean);
}

/** The place for errors that belong to no field. */
export function failurePlace() {
  return element('p', { class: 'failure', role: 'alert', hidden: true });
}

/**
 * @param {unknown} failure
 * @returns {string}
 */
export function message(failure) {
  return sentence(failure instanceof Error ? failure.message : String(failure));
}

/**
 * A text of the command line with a capital first letter, unless it begins with a program or a name
 * such as `n2` or `corosync.conf`.
 * @param {string} text
 */
export function sentence(text) {
  const word = /^(?!pmxcfs|pvecm|rrdcached|ssh|systemd)[a-z](?=[a-z]*[ ,:])/;
  return text.replace(word, (letter) => letter.toUpperCase());
}

/**
 * A state as a coloured dot and a word.
 * @param {Mark} mark
 */
export function badge({ level, text }) {
  return element('span', { class: `badge ${level}` }, text);
}

/**
 * A button that copies a text.
 * @param {string} text
 * @param {string} label
 */
export function copyButton(text, label = 'Copy') {
  const button = element('button', { type: 'button', class: 'small' }, label);
  button.addEventListener('click', async () => {
    try {
      await navigator.clipboard.writeText(text);
      button.textContent = 'Copied';
    } catch {
      button.textContent = 'Select the text and copy it';
    }
  });
  return button;
}

/**
 * A long text to copy, which is also shown.
 * @param {string} text
 * @param {string} name
 */
export function copyable(text, name) {
  const shown = element('textarea', {
    class: 'copied',
    'aria-label': name,
    readOnly: true,
    rows: 4,
    value: text,
    focus: () => shown.select(),
  });
  return element(
    'div',
    { class: 'copyable' },
    shown,
    copyButton(text, `Copy ${name.toLowerCase()}`),
  );
}

/**
 * Asks before something is changed for good.
 * @param {string} title
 * @param {string} verb
 * @param {Child[]} content
 * @returns {Promise<FormData | null>} What was entered, or null if the user declined.
 */
export function ask(title, verb, ...content) {
  const heading = element('h2', { id: 'question' }, title);
  const form = element(
    'form',
    { method: 'dialog' },
    heading,
    ...content,
    element(
      'div',
      { class: 'actions' },
      // The first button is also that of the Enter key in a field.
      element('button', { value: 'no', formNoValidate: true, autofocus: true }, 'Cancel'),
      element('button', { value: 'yes', class: 'danger' }, verb),
    ),
  );
  const dialog = element('dialog', { 'aria-labelledby': heading.id }, form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener('close', () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes' ? new FormData(form) : null);
    });
  });
}

/**
 * A path that breaks after its slashes.
 * @param {string} path
 */
export function pathOf(path) {
  return element(
    'span',
    { class: 'path' },
    ...path.split(/(?<=\/)/).map((part) => [part, element('wbr')]),
  );
}

/** @param {number} seconds Since 1970. */
export function moment(seconds) {
  const date = new Date(seconds * 1000);
  const text = date.toLocaleString([], { dateStyle: 'medium', timeStyle: 'medium' });
  // "AM" stays on the line of its time.
  return text.replace(/(:\d\d) /, '$1\u00a0');
}

/**
 * A table whose rows become blocks on a phone.
 * @param {string[]} columns
 * @param {Child[][][]} rows The content of each cell.
 * @param {string} none What to say if there are no rows.
 */
export function table(columns, rows, none) {
  if (rows.length === 0) return element('p', { class: 'panel hint' }, none);
  const head = columns.map((name) =>
    name ? element('th', { scope: 'col' }, name) : element('td'),
  );
  const body = rows.map((cells) =>
    element('tr', {}, ...cells.map((cell) => element('td', {}, cell))),
  );
  return element(
    'section',
    { class: 'panel' },
    element(
      'table',
      { class: 'rows' },
      element('thead', {}, element('tr', {}, ...head)),
      element('tbody', {}, ...body),
    ),
  );
}

// Creates a cluster on this node.

import { post } from './api.js';
import { element, failurePlace, field, isFilled, showErrors } from './element.js';
import { linkFields, linkParams } from './links.js';
import { sshdField, sshdParams } from './sshd.js';

/**
 * @param {import('./main.js').Page} page
 * @returns {import('./main.js').View}
 */
export function createView(page) {
  const name = element('input', {
    name: 'clustername',
    required: true,
    maxLength: 15,
    pattern: '[A-Za-z0-9][A-Za-z0-9\\-]*',
    autocomplete: 'off',
    spellcheck: false,
    'data-focus': '',
  });
  const links = linkFields(new Map(), true);
  const button = element('button', { class: 'primary' }, 'Create cluster');
  const form = element(
    'form',
    { class: 'panel' },
    field('Name', name, 'Up to 15 letters, digits and hyphens. It cannot be changed later.'),
    links.fields,
    element(
      'p',
      { class: 'hint' },
      'The link with the highest priority carries the traffic, the others are standby. ' +
        'Keep storage traffic on another network.',
    ),
    sshdField(),
    failurePlace(),
    element(
      'div',
      { class: 'actions' },
      button,
      element('a', { class: 'button', href: '#/', click: () => form.reset() }, 'Cancel'),
    ),
  );
  links.ready.catch((failure) => showErrors(form, failure));
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    button.disabled = true;
    try {
      const clustername = name.value;
      const given = new FormData(form);
      const upid = await post('/cluster/config', {
        clustername,
        ...linkParams(given),
        ...sshdParams(given),
      });
      const done = `${clustername} was created`;
      page.follow({ upid, title: `Creating ${clustername}`, done, next: 'stay' });
    } catch (failure) {
      showErrors(form, failure);
    } finally {
      button.disabled = false;
    }
  });
  return {
    title: 'Create a cluster',
    content: [element('h1', {}, 'Create a cluster'), form],
    isChanged: () => isFilled(form),
  };
}

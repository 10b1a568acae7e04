// The login form.

import { ApiError, login } from './api.js';
import { element, failurePlace, field, showErrors } from './element.js';
import { isPlain } from './host.js';

/**
 * @param {() => void} done
 * @param {string} [notice]
 */
export function loginView(done, notice) {
  const command = element('code', {}, 'pvecm login');
  return element(
    'main',
    { class: 'login' },
    element('img', { src: '/icon.svg', alt: '', width: 40, height: 40 }),
    element('h1', {}, location.hostname),
    notice ? element('p', { class: 'notice', role: 'status' }, notice) : null,
    isPlain
      ? element('p', {}, 'Run ', command, ' on this node, and open the link that it prints.')
      : passwordForm(done),
  );
}

/** @param {() => void} done */
function passwordForm(done) {
  const password = element('input', {
    name: 'password',
    type: 'password',
    autocomplete: 'current-password',
    required: true,
    'data-focus': '',
  });
  const user = element('input', {
    name: 'username',
    value: 'root@pam',
    autocomplete: 'username',
    readOnly: true,
  });
  const button = element('button', { class: 'primary' }, 'Log in');
  const form = element(
    'form',
    {},
    field('User', user),
    field('Password', password),
    failurePlace(),
    element('div', { class: 'actions' }, button),
  );
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    button.disabled = true;
    button.textContent = 'Logging in…';
    try {
      await login(password.value);
      done();
    } catch (failure) {
      const isRefused = failure instanceof ApiError && failure.status === 401;
      showErrors(form, isRefused ? new Error('Login failed: check the password.') : failure);
      password.select();
    } finally {
      button.disabled = false;
      button.textContent = 'Log in';
    }
  });
  return form;
}

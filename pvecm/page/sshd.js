// The choice whether root may log in over SSH with a password, for the forms that create or join a cluster.

import { element } from './element.js';

const NAME = 'root-password';

export function sshdField() {
  return element(
    'label',
    { class: 'check' },
    element('input', { type: 'checkbox', name: NAME }),
    'Let root log in to this node over SSH with a password, for nodes that join with --use_ssh',
  );
}

/** @param {FormData} form */
export function sshdParams(form) {
  return { 'permit-root-login': form.has(NAME) ? '1' : '0' };
}

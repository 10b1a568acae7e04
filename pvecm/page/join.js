// Lets this node join a cluster.

import { post } from './api.js';
import { element, failurePlace, field, isFilled, showErrors } from './element.js';
import { linkFields, linkParams } from './links.js';
import { sshdField, sshdParams } from './sshd.js';

/**
 * @typedef {object} Invitation
 * @property {'token' | 'information'} kind
 * @property {string} address A member of the cluster.
 * @property {string} fingerprint Fingerprint of its certificate.
 * @property {string} [cluster]
 * @property {Map<number, string>} peers Its address on each link, if known.
 */

const TOKEN = 'PVEJOIN1-';
const REPLACE = 'replace-files';
const AS_DROP_IN = 'as-drop-in';
const FINGERPRINT = '([0-9A-Fa-f]{2}:){31}[0-9A-Fa-f]{2}';

/**
 * Reads join information or a one-time token.
 * @param {string} pasted
 * @returns {Invitation | null}
 */
export function readInvitation(pasted) {
  const text = pasted.replace(/\s/g, '');
  const isToken = text.startsWith(TOKEN);
  const base64 = isToken ? text.slice(TOKEN.length) : text;
  try {
    const binary = atob(base64.replaceAll('-', '+').replaceAll('_', '/'));
    const bytes = Uint8Array.from(binary, (letter) => letter.charCodeAt(0));
    const found = JSON.parse(new TextDecoder().decode(bytes));
    const { fingerprint } = found;
    if (isToken) return { kind: 'token', address: found.address, fingerprint, peers: new Map() };
    if (!found.totem || !found.ipAddress) return null;
    const links = Object.entries(found.peerLinks ?? {});
    const peers = new Map(links.map(([number, address]) => [Number(number), String(address)]));
    const cluster = found.totem.cluster_name;
    return { kind: 'information', address: found.ipAddress, fingerprint, cluster, peers };
  } catch {
    return null;
  }
}

/**
 * @param {import('./main.js').Page} page
 * @returns {import('./main.js').View}
 */
export function joinView(page) {
  const pasted = element('textarea', {
    name: 'token',
    rows: 4,
    spellcheck: false,
    autocomplete: 'off',
    'data-focus': '',
  });
  const byHand = element(
    'button',
    { type: 'button', class: 'link' },
    'Enter address and fingerprint instead',
  );
  const rest = element('div', { class: 'stack' });
  const failure = failurePlace();
  const button = element('button', { class: 'primary', disabled: true }, 'Join cluster');
  const form = element(
    'form',
    { class: 'panel' },
    field('Join information or one-time token', pasted, [
      'On a member of the cluster: ',
      element('strong', {}, 'Add a node'),
      ', or ',
      element('code', {}, 'pvecm join-info --base64'),
      ' or ',
      element('code', {}, 'pvecm token'),
      '.',
    ]),
    element('div', {}, byHand),
    rest,
    checkField(
      REPLACE,
      'Replace files that were saved on this node (--replace-files); otherwise the join names them and stops',
    ),
    checkField(
      AS_DROP_IN,
      'Join even if that opens the files of plain members (--as-drop-in); otherwise the join says what it opens and stops',
    ),
    sshdField(),
    failure,
    element(
      'div',
      { class: 'actions' },
      button,
      element('a', { class: 'button', href: '#/', click: () => form.reset() }, 'Cancel'),
    ),
  );
  const fill = (/** @type {Invitation | null} */ invitation) => {
    const links = linkFields(invitation?.peers ?? new Map(), false);
    rest.replaceChildren(...(invitation ? known(invitation) : unknown()), links.fields);
    // Until the links are shown, this node would join without them.
    button.disabled = true;
    const end = (/** @type {unknown} */ reason) => {
      // Otherwise the invitation has been replaced.
      if (!rest.contains(links.fields)) return;
      if (reason) showErrors(form, reason);
      button.disabled = false;
    };
    links.ready.then(() => end(null), end);
    button.textContent = invitation?.cluster ? `Join ${invitation.cluster}` : 'Join cluster';
  };
  let read = '';
  pasted.addEventListener('input', () => {
    const text = pasted.value.replace(/\s/g, '');
    // The fields below would lose what was entered.
    if (text === read) return;
    read = text;
    const invitation = readInvitation(pasted.value);
    const isWrong = text !== '' && !invitation;
    showErrors(
      form,
      isWrong && new Error('This is neither join information nor a token: copy the whole text'),
    );
    pasted.setAttribute('aria-invalid', String(isWrong));
    if (invitation) return fill(invitation);
    rest.replaceChildren();
    button.disabled = true;
  });
  byHand.addEventListener('click', () => {
    pasted.value = '';
    read = '';
    showErrors(form);
    fill(null);
    rest.querySelector('input')?.focus();
  });
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    button.disabled = true;
    try {
      const invitation = readInvitation(pasted.value);
      const upid = await start(invitation, pasted.value, new FormData(form));
      const cluster = invitation?.cluster ?? 'the cluster';
      const done = `${page.node()} has joined ${cluster}`;
      page.follow({ upid, title: `Joining ${cluster}`, done, next: 'login' });
    } catch (reason) {
      showErrors(form, reason);
    } finally {
      button.disabled = false;
    }
  });
  const warning = element(
    'p',
    { class: 'notice' },
    'The files in ',
    element('code', {}, '/etc/pve'),
    ' of this node are replaced by those of the cluster. A backup stays on the node.',
  );
  return {
    title: 'Join a cluster',
    content: [element('h1', {}, 'Join a cluster'), warning, form],
    isChanged: () => isFilled(form),
  };
}

/**
 * @param {Invitation | null} invitation
 * @param {string} pasted
 * @param {FormData} form
 * @returns {Promise<string>}
 */
function start(invitation, pasted, form) {
  const options = {
    ...linkParams(form),
    ...sshdParams(form),
    [REPLACE]: form.has(REPLACE) ? '1' : '0',
    [AS_DROP_IN]: form.has(AS_DROP_IN) ? '1' : '0',
  };
  if (invitation?.kind === 'token') {
    return post('/pvecm/add', { token: pasted.replace(/\s/g, ''), ...options });
  }
  return post('/cluster/config/join', {
    hostname: invitation?.address ?? String(form.get('hostname')),
    fingerprint: invitation?.fingerprint ?? String(form.get('fingerprint')).trim(),
    password: String(form.get('password')),
    ...options,
  });
}

/** @param {Invitation} invitation */
function known(invitation) {
  const { kind, cluster, address, fingerprint } = invitation;
  /** @type {[string, string | undefined][]} */
  const facts = [
    ['Cluster', cluster],
    ['Member', address],
    ['Fingerprint', fingerprint],
  ];
  const shown = facts.filter(([, value]) => value);
  const list = shown.flatMap(([name, value]) => [
    element('dt', {}, name),
    element('dd', {}, value),
  ]);
  const facing = element('dl', { class: 'facts' }, ...list);
  return kind === 'token' ? [facing] : [facing, passwordField(address)];
}

/**
 * @param {string} name
 * @param {string} label
 */
function checkField(name, label) {
  return element('label', { class: 'check' }, element('input', { type: 'checkbox', name }), label);
}

function unknown() {
  const address = element('input', {
    name: 'hostname',
    required: true,
    autocomplete: 'off',
    spellcheck: false,
  });
  const fingerprint = element('input', {
    name: 'fingerprint',
    required: true,
    pattern: `\\s*${FINGERPRINT}\\s*`,
    title: '32 pairs of hexadecimal digits, separated by colons',
    autocomplete: 'off',
    spellcheck: false,
  });
  return [
    field('Address of a member', address),
    field('Fingerprint of its certificate', fingerprint, [
      'Shown there by ',
      element('code', {}, 'pvecm join-info'),
      ' as ',
      element('code', {}, 'pve_fp'),
      '.',
    ]),
    passwordField('that member'),
  ];
}

/** @param {string} member */
function passwordField(member) {
  const password = element('input', {
    name: 'password',
    type: 'password',
    required: true,
    autocomplete: 'off',
  });
  return field(`Password of root on ${member}`, password);
}

// What another node needs to join this cluster.

import { get, post } from './api.js';
import { copyable, element, failurePlace, message, nodes } from './element.js';
import { isPlain } from './host.js';

/** @returns {import('./main.js').View} */
export function addView() {
  const failed = failurePlace();
  const token = element('div', {});
  const make = element('button', { type: 'button' }, 'Create token');
  make.addEventListener('click', async () => {
    make.disabled = true;
    failed.hidden = true;
    try {
      const made = await post('/pvecm/token');
      const expires = new Date(made.expires * 1000).toLocaleTimeString([], { timeStyle: 'short' });
      token.replaceChildren(
        copyable(made.token, 'Token'),
        element('p', { class: 'hint' }, `For one node, until ${expires}. It is shown only once.`),
      );
    } catch (failure) {
      failed.replaceChildren(...nodes([message(failure)]));
      failed.hidden = false;
    } finally {
      make.disabled = false;
    }
  });
  const tokenPanel = element(
    'section',
    { class: 'panel' },
    element('header', {}, element('h2', {}, 'One-time token')),
    element('p', {}, 'Needs no password.'),
    token,
    failed,
    element('div', { class: 'actions' }, make),
  );
  const [command, choice] = [
    element('code', {}, 'pvecm add'),
    element('strong', {}, 'Join a cluster'),
  ];
  const steps = isPlain
    ? ['Run ', command, ' on the new node, and paste a token:']
    : ['Open this page on the new node, choose ', choice, ', and paste one of these:'];
  return {
    title: 'Add a node',
    content: [
      element('h1', {}, 'Add a node'),
      element('p', {}, ...steps),
      element('div', { class: 'columns' }, tokenPanel, isPlain ? null : informationPanel()),
    ],
  };
}

function informationPanel() {
  const information = element('div', {}, element('p', { class: 'busy' }, 'Reading…'));
  joinInformation().then(
    (text) => information.replaceChildren(copyable(text, 'Join information')),
    (failure) => information.replaceChildren(element('p', { class: 'failure' }, message(failure))),
  );
  return element(
    'section',
    { class: 'panel' },
    element('header', {}, element('h2', {}, 'Join information')),
    element('p', {}, 'Also needs the password of root on this node.'),
    information,
  );
}

/** The join information in the form that Proxmox VE uses. */
async function joinInformation() {
  const found = await get('/cluster/config/join');
  /** @type {Record<string, string>[]} */
  const members = found.nodelist;
  const own = members.find((node) => node.name === found.preferred_node) ?? {};
  const links = Object.entries(own).filter(([key]) => /^ring\d_addr$/.test(key));
  const peerLinks = Object.fromEntries(links.map(([key, address]) => [key.charAt(4), address]));
  const text = JSON.stringify({
    ipAddress: own.pve_addr,
    fingerprint: own.pve_fp,
    peerLinks,
    ring_addr: Object.values(peerLinks),
    totem: found.totem,
    pveVersion: found['pve-version'],
  });
  const bytes = new TextEncoder().encode(text);
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

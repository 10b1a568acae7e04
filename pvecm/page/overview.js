// The first page: the state of the cluster, its nodes, and the checks.

import { post } from './api.js';
import { checksSection } from './checks.js';
import { advised, ask, badge, element, message } from './element.js';
import { isPlain } from './host.js';
import { condition } from './state.js';

/** @typedef {import('./state.js').State} State */
/** @typedef {import('./state.js').ClusterNode} ClusterNode */
/** @typedef {import('./main.js').Page} Page */

/**
 * @param {Page} page
 * @returns {import('./main.js').View}
 */
export function overview(page) {
  const summary = element('section', { class: 'summary', 'aria-label': 'State' });
  const body = element('div', { class: 'stack' });
  const checks = checksSection();
  let shown = '';
  let checked = '';
  return {
    title: 'Overview',
    content: [summary, body, checks.section],
    update: (state) => {
      // Replaced only after a change, so that the keyboard focus and selected text stay.
      const now = JSON.stringify({ ...state, nodes: state.nodes.map(rounded) });
      // A button that is replaced while it is pressed is never clicked.
      if (now === shown || body.matches(':active')) return;
      shown = now;
      const { level, sentence } = condition(state);
      if (sentence !== checked) checks.run();
      checked = sentence;
      summary.className = `summary ${level}`;
      summary.replaceChildren(...summaryOf(state));
      body.replaceChildren(state.cluster ? nodeSection(page, state) : choices());
    },
  };
}

/** @param {ClusterNode} node */
function rounded(node) {
  const links = Object.entries(node.links).map(([number, link]) => [
    number,
    latency(link),
    link.up,
  ]);
  return { ...node, links };
}

/** @param {State} state */
function summaryOf(state) {
  const { sentence } = condition(state);
  const { votes, summary } = state;
  // The summary covers the other kinds.
  const kinds = [
    'replication',
    'messaging',
    'mount',
    'guest',
    'qdevice',
    'service',
    'risk',
    'disk',
  ];
  const problems = state.health?.problems.filter(({ kind }) => kinds.includes(kind)) ?? [];
  const notes = problems.map(({ what, advice }) =>
    advice.some(({ command }) => command === 'pmxcfs conflicts')
      ? [`${what}. `, element('a', { href: '#/conflicts' }, 'Compare and resolve')]
      : [`${what}; `, ...advised(advice)],
  );
  const steps = [...notes, ...summary.links, ...summary.advice.map(advised)];
  return [
    element('h1', {}, sentence),
    element('p', {}, summary.quorum),
    votes.expected > 0 ? voteBar(state) : '',
    steps.length > 0
      ? element('ul', { class: 'steps' }, ...steps.map((step) => element('li', {}, step)))
      : '',
  ];
}

/**
 * One cell for each vote, with a mark where the majority is reached.
 * @param {State} state
 */
function voteBar({ votes }) {
  const cells = Array.from({ length: Math.min(votes.expected, 64) }, (_, index) => {
    const names = [index < votes.total && 'present', index + 1 === votes.needed && 'needed'];
    return element('span', { class: names.filter(Boolean).join(' ') });
  });
  return element('div', { class: 'votes', 'aria-hidden': 'true' }, ...cells);
}

function choices() {
  /** @type {[string, string, string][]} */
  const ways = [
    ['#/create', 'Create a cluster', 'This node becomes its first member and keeps its files.'],
    ['#/join', 'Join a cluster', 'This node takes over the configuration of the cluster.'],
  ];
  return element(
    'nav',
    { class: 'choices', 'aria-label': 'Cluster' },
    ...ways.map(([href, title, text]) =>
      element('a', { href }, element('strong', {}, title), element('span', {}, text)),
    ),
  );
}

/**
 * @param {Page} page
 * @param {State} state
 */
function nodeSection(page, state) {
  const columns = ['Node', 'State', 'Files', 'ID', 'Votes', 'Address', 'Links'];
  const head = [...columns.map((name) => element('th', { scope: 'col' }, name)), element('td')];
  return element(
    'section',
    { class: 'panel' },
    element(
      'header',
      {},
      element('h2', {}, 'Nodes'),
      state.quorate ? element('a', { class: 'button', href: '#/add' }, 'Add a node') : null,
    ),
    element(
      'table',
      { class: 'nodes' },
      element('thead', {}, element('tr', {}, ...head)),
      element('tbody', {}, ...state.nodes.map((node) => nodeRow(page, state, node))),
    ),
    state.device ? deviceLine(state.device) : null,
  );
}

/** @param {{host: string, state: string}} device */
function deviceLine({ host, state }) {
  const level = state === 'Connected' ? 'ok' : 'fail';
  return element('p', {}, `External vote: ${host} `, badge({ level, text: state }));
}

/**
 * @param {Page} page
 * @param {State} state
 * @param {ClusterNode} node
 */
function nodeRow(page, state, node) {
  const name = node.name ?? `node ${node.node_id}`;
  const canRemove = !node.local && !node.online && state.quorate && node.name;
  const remove = element(
    'button',
    { class: 'small', 'aria-label': `Remove ${name}`, click: () => removeNode(page, name) },
    'Remove…',
  );
  const isAsleep = state.health?.asleep.includes(node.node_id) ?? false;
  const daemon = state.health?.nodes.find(({ id }) => id === node.node_id);
  /** @type {[string, import('./element.js').Child[]][]} */
  const cells = [
    ['State', [badge(nodeMark(node, isAsleep))]],
    ['Files', filesOf(daemon, isAsleep)],
    ['ID', [node.node_id]],
    [
      'Votes',
      [
        node.votes,
        node.qdevice?.casts_vote ? ` + ${node.qdevice.votes} (${node.qdevice.name})` : '',
      ],
    ],
    ['Address', [node.address ?? '–']],
    ['Links', node.local || isAsleep ? ['–'] : linkMarks(state, node)],
  ];
  return element(
    'tr',
    {},
    element('th', { scope: 'row' }, nodeName(node, name)),
    ...cells.map(([label, content]) =>
      element('td', { 'data-label': label }, element('div', {}, ...content)),
    ),
    element('td', { class: 'action' }, canRemove ? remove : null),
  );
}

/**
 * @param {ClusterNode} node
 * @param {boolean} isAsleep
 * @returns {{level: 'ok' | 'fail' | 'unknown', text: string}}
 */
function nodeMark({ online }, isAsleep) {
  if (isAsleep) return { level: 'unknown', text: 'Asleep' };
  return online ? { level: 'ok', text: 'Online' } : { level: 'fail', text: 'Offline' };
}

/**
 * The state of /etc/pve on a node, with its version or when it was last seen.
 * @param {import('./state.js').Daemon | undefined} daemon
 * @param {boolean} isAsleep
 */
function filesOf(daemon, isAsleep) {
  if (!daemon) return ['–'];
  const { version, last_seen: seen } = daemon;
  const time = new Date((seen ?? 0) * 1000).toLocaleString([], {
    dateStyle: 'short',
    timeStyle: 'short',
  });
  const detail = seen ? `last seen ${time}` : version && `version ${version}`;
  return [
    badge(daemonMark(daemon, isAsleep)),
    detail ? element('div', {}, element('small', {}, detail)) : '',
  ];
}

/**
 * @param {import('./state.js').Daemon} daemon
 * @param {boolean} isAsleep
 * @returns {{level: 'ok' | 'warn' | 'fail' | 'unknown', text: string}}
 */
function daemonMark({ mounted, writable, in_sync: isInSync, marks }, isAsleep) {
  if (!mounted && marks.includes('only-votes')) return { level: 'unknown', text: 'Only votes' };
  if (!mounted) return { level: isAsleep ? 'unknown' : 'fail', text: 'Not connected' };
  if (writable === false) return { level: 'fail', text: 'Read-only' };
  if (isInSync === false) return { level: 'warn', text: 'Not in sync' };
  return { level: 'ok', text: isInSync ? 'In sync' : 'Mounted' };
}

/**
 * The name, which leads to the same page on the other node.
 * @param {ClusterNode} node
 * @param {string} name
 */
function nodeName(node, name) {
  if (node.local) return element('span', {}, name, element('small', {}, ' this node'));
  if (!node.address) return name;
  const host = node.address.includes(':') ? `[${node.address}]` : node.address;
  return element('a', { href: `${location.protocol}//${host}:${location.port || 443}/` }, name);
}

/**
 * A link is marked if the summary names it, so that the two never disagree.
 * @param {State} state
 * @param {ClusterNode} node
 */
function linkMarks({ summary }, node) {
  const name = node.name ? `${node.name} (node ${node.node_id})` : `node ${node.node_id}`;
  return Object.entries(node.links).map(([number, link]) => {
    if (!link.up) return badge({ level: 'fail', text: `${number}: down` });
    const isPoor = summary.links.some((line) => line.startsWith(`link ${number} to ${name} `));
    const text = `${number}: ${latency(link)}${isPoor ? ', poor' : ''}`;
    return badge({ level: isPoor ? 'warn' : 'ok', text });
  });
}

/** @param {import('./state.js').Link} link */
function latency(link) {
  if (typeof link.latency_ms !== 'number') return 'up';
  return link.latency_ms < 1 ? '<1 ms' : `${Math.round(link.latency_ms)} ms`;
}

/**
 * @param {Page} page
 * @param {string} name
 */
async function removeNode(page, name) {
  const purge = element('input', { type: 'checkbox', name: 'purge', checked: true });
  const answer = await ask(
    `Remove ${name}?`,
    `Remove ${name}`,
    element('p', {}, `Do not start ${name} again as it is: it still has the keys of the cluster.`),
    element(
      'label',
      { class: 'check' },
      purge,
      isPlain
        ? 'Also delete its directory'
        : 'Also delete its SSH host keys and its directory (on Proxmox VE, a directory with guests is kept)',
    ),
  );
  if (!answer) return;
  try {
    const upid = await post('/pvecm/delnode', {
      node: name,
      purge: answer.has('purge') ? '1' : '0',
    });
    page.follow({ upid, title: `Removing ${name}`, done: `${name} was removed`, next: 'stay' });
  } catch (failure) {
    page.notify(message(failure));
  }
}

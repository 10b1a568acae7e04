// The shared services: which node has the current files, and why the others do not.

import { get } from './api.js';
import { badge, element, message, sentence, table } from './element.js';

/**
 * @typedef {object} NodeState
 * @property {string} node
 * @property {string} state
 * @property {boolean} has_present_files
 * @property {string} detail
 * @property {string | null} copy
 * @property {boolean} has_check
 *
 * @typedef {object} Deploy
 * @property {string} revision
 * @property {string | null} commit
 * @property {boolean} is_modified
 * @property {string} user
 * @property {string} node
 * @property {string} time
 *
 * @typedef {object} Service
 * @property {string} service
 * @property {NodeState[]} nodes
 * @property {Deploy | null} deploy
 * @property {{deploy: Deploy, node: string, why: string} | null} failed_deploy
 */

/** @type {Record<string, Parameters<typeof badge>[0]>} */
const BADGES = {
  current: { level: 'ok', text: 'Current' },
  waiting: { level: 'unknown', text: 'Waiting' },
  'in-turn': { level: 'unknown', text: 'In its turn' },
  unfinished: { level: 'warn', text: 'Unfinished' },
  failed: { level: 'fail', text: 'Failed' },
  down: { level: 'fail', text: 'Down' },
  edited: { level: 'warn', text: 'Edited' },
  blocked: { level: 'warn', text: 'Blocked' },
  stopped: { level: 'unknown', text: 'Stopped' },
  unwatched: { level: 'warn', text: 'Not watched' },
  offline: { level: 'warn', text: 'Offline' },
  'not-shared': { level: 'unknown', text: 'Not shared' },
};

/** @returns {import('./main.js').View} */
export function servicesView() {
  const place = element('div', { class: 'stack' }, element('p', { class: 'busy' }, 'Reading…'));
  let shown = '';
  let isReading = false;
  const read = async () => {
    // With many files, an answer can take longer than the pause between two updates.
    if (isReading) return;
    isReading = true;
    try {
      /** @type {Service[]} */
      const services = await get('/pvecm/shares');
      // Replaced only after a change, so that selected text stays.
      if (JSON.stringify(services) === shown) return;
      shown = JSON.stringify(services);
      const none = element('p', { class: 'panel hint' }, 'No service is shared.');
      place.replaceChildren(...(services.length > 0 ? services.flatMap(section) : [none]));
    } catch (failure) {
      shown = '';
      place.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    } finally {
      isReading = false;
    }
  };
  const hint = element(
    'p',
    { class: 'hint' },
    element('code', {}, 'pmxcfs share'),
    ' gives a service a checked copy of its files. ',
    element('code', {}, 'pmxcfs shares retry'),
    ' begins a stopped rollout again.',
  );
  return { title: 'Services', content: [element('h1', {}, 'Services'), hint, place], update: read };
}

/** @param {Service} service */
function section({ service, nodes, deploy, failed_deploy: failed }) {
  const columns = ['Node', 'State', 'Files', 'Copy', 'Note'];
  const parts = [element('h2', {}, service)];
  if (deploy) {
    const href = `#/services/${encodeURIComponent(service)}`;
    const link = element('a', { href }, `Deploys of ${service}`);
    parts.push(element('p', { class: 'hint' }, `${describe(deploy)}. `, link));
  }
  if (failed) {
    const text = `${describe(failed.deploy)}, has failed on ${failed.node}: ${failed.why}`;
    parts.push(element('p', { class: 'failure' }, text));
  }
  return [...parts, table(columns, nodes.map(row), '')];
}

/** @param {Deploy} deploy */
function describe({ revision, commit, is_modified, user, node, time }) {
  const origin = commit ? ` (commit ${commit.slice(0, 12)}${is_modified ? ', modified' : ''})` : '';
  const when = new Date(time).toLocaleString();
  return `Revision ${revision.slice(0, 12)}${origin}, deployed by ${user} on ${node} at ${when}`;
}

/** @param {NodeState} node */
function row({ node, state, has_present_files, detail, copy, has_check }) {
  const mark = badge(BADGES[state] ?? { level: 'unknown', text: state });
  const note = detail ? sentence(detail) : '';
  if (state === 'not-shared') return [[node], [mark], [], [], [note]];
  const files = has_present_files ? 'Latest' : 'Earlier';
  return [[node], [mark], [files], [copy ?? 'None'], [note || (has_check ? '' : 'No check')]];
}

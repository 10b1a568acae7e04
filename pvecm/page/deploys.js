// The deploys of a shared service: which paths each has changed, and the way back to one.

import { get, post } from './api.js';
import { ask, badge, element, message, moment, pathOf, table } from './element.js';

/**
 * @typedef {object} Entry
 * @property {number} number
 * @property {import('./services.js').Deploy & {restores?: number}} deploy
 * @property {string} result
 * @property {boolean} is_present
 * @property {boolean} is_previous
 * @property {boolean} is_stored
 *
 * @typedef {{change: string, path: string, node?: string}} Change
 */

/** @type {Record<string, Parameters<typeof badge>[0]>} */
const BADGES = {
  open: { level: 'unknown', text: 'Rolling out' },
  deployed: { level: 'ok', text: 'Deployed' },
  failed: { level: 'fail', text: 'Failed' },
  replaced: { level: 'unknown', text: 'Replaced' },
};

/**
 * @param {string} service
 * @returns {import('./main.js').View}
 */
export function deploysView(service) {
  const place = element('div', {}, element('p', { class: 'busy' }, 'Reading…'));
  const result = element('div', { class: 'stack', 'aria-live': 'polite' });
  let shown = '';
  const read = async () => {
    try {
      /** @type {Entry[]} */
      const entries = await get('/pvecm/deploys', { service });
      // Replaced only after a change, so that the focus stays.
      if (JSON.stringify(entries) === shown) return;
      shown = JSON.stringify(entries);
      const columns = ['Number', 'Result', 'Deployed', ''];
      place.replaceChildren(table(columns, entries.reverse().map(row), ''));
    } catch (failure) {
      shown = '';
      place.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    }
  };
  /** @param {Entry} entry */
  const showChanges = async ({ number }) => {
    const changes = await get('/pvecm/deploys', { service, number: String(number) });
    const heading = element('h2', {}, `Changes of deploy ${number}`);
    result.replaceChildren(element('section', { class: 'panel stack' }, heading, listOf(changes)));
  };
  /** @param {Entry} entry */
  const undo = async ({ number }) => {
    const wanted = { service, number: String(number) };
    const { changes, edits } = await post('/pvecm/deploys', { ...wanted, 'dry-run': '1' });
    const about = element('p', {}, `${service} gets the files of deploy ${number} on all nodes:`);
    const plan = listOf([...changes, ...edits]);
    if (!(await ask('Return to this deploy?', 'Deploy', about, plan))) return;
    await post('/pvecm/deploys', wanted);
    await read();
    const text = `The return to deploy ${number} has begun.`;
    result.replaceChildren(element('p', { class: 'done', role: 'status' }, text));
  };
  /** @param {Entry} entry */
  const row = (entry) => {
    /** @type {(text: string, label: string, action: (entry: Entry) => Promise<void>) => HTMLElement} */
    const button = (text, label, action) => {
      const click = async () => {
        await action(entry).catch((failure) => {
          const alert = element('p', { class: 'failure', role: 'alert' }, message(failure));
          result.replaceChildren(alert);
        });
        result.scrollIntoView({ block: 'nearest' });
      };
      const properties = { type: 'button', class: 'small', 'aria-label': label, click };
      return element('button', properties, text);
    };
    const { number, is_stored, is_present } = entry;
    const buttons = [
      is_stored && button('Changes', `Changes of deploy ${number}`, showChanges),
      is_stored &&
        !is_present &&
        entry.result === 'deployed' &&
        button('Return', `Return to deploy ${number}`, undo),
    ];
    return [...cells(entry), [element('div', { class: 'actions' }, ...buttons)]];
  };
  const title = `Deploys of ${service}`;
  return { title, content: [element('h1', {}, title), result, place], update: read };
}

/** @param {Entry} entry */
function cells({ number, deploy, result, is_present, is_stored }) {
  const notes = [
    is_present && 'Current',
    deploy.restores && `Has the files of ${deploy.restores}`,
    !is_stored && 'No longer stored',
  ];
  const modified = deploy.is_modified ? ', modified' : '';
  const commit = deploy.commit ? `, commit ${deploy.commit.slice(0, 12)}${modified}` : '';
  return [
    [element('span', { class: 'version' }, number)],
    [
      badge(BADGES[result] ?? { level: 'unknown', text: result }),
      element('p', { class: 'hint' }, notes.filter(Boolean).join('. ')),
    ],
    [
      moment(Date.parse(deploy.time) / 1000),
      element('p', { class: 'hint' }, `${deploy.user} on ${deploy.node}${commit}`),
    ],
  ];
}

/** @param {Change[]} changes */
function listOf(changes) {
  if (changes.length === 0) return element('p', {}, 'The files are the same.');
  const items = changes.map(({ change, path, node }) =>
    element('li', {}, `${change} `, pathOf(path), node && ` on ${node}`),
  );
  return element('ul', { class: 'log' }, ...items);
}

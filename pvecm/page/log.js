// The cluster log: what the services of all nodes have reported.

import { get } from './api.js';
import { badge, element, message, moment, table } from './element.js';

/** @typedef {{time: number, pri: number, tag: string, node: string, user: string, msg: string}} Entry */

/** @returns {import('./main.js').View} */
export function logView() {
  const place = element('div', {}, element('p', { class: 'busy' }, 'Reading…'));
  let shown = '';
  const read = async () => {
    try {
      /** @type {Entry[]} */
      const entries = await get('/cluster/log');
      // Replaced only after a change, so that selected text stays.
      if (JSON.stringify(entries) === shown) return;
      shown = JSON.stringify(entries);
      const columns = ['Message', 'Time', 'Node', 'Service'];
      place.replaceChildren(table(columns, entries.map(row), 'The log is empty.'));
    } catch (failure) {
      shown = '';
      place.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    }
  };
  const hint = "The last 50 messages of all nodes. Each node's journal has the details.";
  return {
    title: 'Cluster log',
    content: [element('h1', {}, 'Cluster log'), element('p', { class: 'hint' }, hint), place],
    update: read,
  };
}

/** @param {Entry} entry */
function row({ time, pri, tag, node, user, msg }) {
  // The priorities of syslog.
  const mark = badge(
    pri <= 3 ? { level: 'fail', text: 'Error' } : { level: 'warn', text: 'Warning' },
  );
  return [[pri <= 4 && mark, pri <= 4 && ' ', msg], [moment(time)], [node], [`${tag} (${user})`]];
}

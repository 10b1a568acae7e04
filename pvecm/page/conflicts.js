// Offline changes that were not merged: to compare and to resolve.

import { get, post } from './api.js';
import { diffOf } from './diff.js';
import { advised, ask, element, message, moment, pathOf, sentence, table } from './element.js';

/**
 * @typedef {{id: string, secret: boolean, path?: string, change?: string, node?: string,
 *   time?: number, timed?: boolean, reason?: string, error?: string}} Conflict
 * @typedef {Conflict & {text: string, merge: string | null, digest: string}} Compared
 */

/** What the last resolution has done, for the list that follows it. */
let resolved = '';

/**
 * @param {string | undefined} id
 * @returns {import('./main.js').View}
 */
export function conflictsView(id) {
  const place = element('div', { class: 'stack' }, element('p', { class: 'busy' }, 'Reading…'));
  const status = element('p', { class: 'done', role: 'status', hidden: !resolved }, resolved);
  resolved = '';
  const heading = element('h1', {}, id ? listLink() : 'Conflicts');
  /** @param {string} [failed] Why the last attempt has changed nothing. */
  const read = async (failed) => {
    const failure = (/** @type {string} */ text) =>
      element('p', { class: 'failure', role: 'alert' }, text);
    try {
      const found = await get(`/pvecm/conflicts/${encodeURIComponent(id ?? '')}`);
      if (id) heading.replaceChildren(listLink(), '/', pathOf(found.path ?? id));
      place.replaceChildren(...(id ? comparison(found, read) : list(found)));
    } catch (error) {
      place.replaceChildren(failure(message(error)));
    }
    if (failed) place.prepend(failure(failed));
  };
  read();
  return { title: 'Conflicts', content: [heading, status, place] };
}

function listLink() {
  return element('a', { href: '#/conflicts' }, 'Conflicts');
}

/**
 * A notice for the editor, which shows if the file has conflicts.
 * @param {string} path
 */
export function conflictNotice(path) {
  const notice = element('p', { class: 'notice', role: 'status', hidden: true });
  const show = (/** @type {Conflict[]} */ all) => {
    for (const { id, node } of all.filter((conflict) => conflict.path === path)) {
      const link = element('a', { href: `#/conflicts/${id}` }, 'Compare and resolve');
      notice.append(
        `This file has a conflict: a change made on ${node} was not applied. `,
        link,
        '\n',
      );
      notice.hidden = false;
    }
  };
  get('/pvecm/conflicts').then(show, (failure) => {
    notice.append(`This file may have conflicts. ${message(failure)}`);
    notice.hidden = false;
  });
  return notice;
}

/**
 * Of a deletion, only the time at which its node returned is known.
 * @param {number} time
 * @param {boolean | undefined} timed
 */
function when(time, timed) {
  return timed ? moment(time) : `before ${moment(time)}`;
}

/** @param {Conflict[]} all */
function list(all) {
  const about =
    'When a node returns with changes that collide with those of the cluster, the cluster’s version ' +
    'wins. The offline change is kept here until you resolve the conflict.';
  const rows = all.map(({ id, secret, path, change, node, time, timed, reason, error }) => [
    [
      pathOf(path ?? id),
      element('p', { class: 'hint' }, sentence(reason ?? `unreadable: ${error}`)),
    ],
    time === undefined
      ? []
      : [`${change} on ${node}`, element('p', { class: 'hint' }, when(time, timed))],
    secret
      ? advised([{ text: 'Secret: run ' }, { command: `pmxcfs conflicts show ${id}` }])
      : [
          element(
            'a',
            {
              class: 'button small',
              href: `#/conflicts/${id}`,
              'aria-label': `Compare ${path ?? id}`,
            },
            'Compare',
          ),
        ],
  ]);
  return [
    element('p', { class: 'hint' }, about),
    table(['File', 'Offline change', ''], rows, 'There are no conflicts.'),
  ];
}

/**
 * @param {Compared} conflict
 * @param {(failed: string) => void} again
 */
function comparison({ id, path = id, node, time, timed, reason, text, merge, digest }, again) {
  /** @type {(side: string, verb: string, result: string) => HTMLElement} */
  const button = (side, verb, result) => {
    const take = async () => {
      if (!(await ask(`${verb}?`, verb, element('p', {}, pathOf(path), result)))) return;
      try {
        const done = await post(`/pvecm/conflicts/${id}`, { side, digest });
        resolved = `Resolved: ${done.text
          .replace(/^\w+: /gm, '')
          .trim()
          .split('\n')
          .join('; ')}`;
        location.hash = '#/conflicts';
      } catch (failure) {
        again(message(failure));
      }
    };
    return element('button', { type: 'button', click: take }, verb);
  };
  const legend = element(
    'p',
    { class: 'log legend' },
    element('del', {}, 'in the cluster'),
    element('ins', {}, `offline on ${node}`),
  );
  const actions = element(
    'div',
    { class: 'actions' },
    button(
      'cluster',
      'Keep the cluster’s version',
      ' stays as it is. The offline change is discarded.',
    ),
    button(
      'offline',
      'Take the offline version',
      ' is changed on all nodes as shown. What it has now, with all later edits, stays in the history.',
    ),
  );
  const isReadable = time !== undefined;
  const sections = [
    element(
      'section',
      { class: 'panel stack' },
      element('h2', {}, 'Offline change'),
      isReadable ? element('p', {}, `Changed on ${node}, ${when(time, timed)}: ${reason}`) : null,
      text.includes('\n@@ ') ? legend : null,
      // Its first line says the same as the heading and the line above.
      diffOf(isReadable ? text.slice(text.indexOf('\n') + 1) : text),
      actions,
    ),
  ];
  if (!merge) return sections;
  const take = button('merged', 'Merge both versions', ' gets the edits of both sides, as shown.');
  return [...sections, proposal(merge, take)];
}

/**
 * @param {string} diff What a merge would change in the cluster.
 * @param {HTMLElement} take
 */
function proposal(diff, take) {
  const about =
    'The edits of the two sides do not clash, so the file can have both. ' +
    'Check that they make sense together.';
  return element(
    'section',
    { class: 'panel stack', 'aria-label': 'Proposed merge' },
    element('h2', {}, 'Proposed merge'),
    element('p', {}, about),
    element(
      'p',
      { class: 'log legend' },
      element('del', {}, 'in the cluster'),
      element('ins', {}, 'after the merge'),
    ),
    diffOf(diff),
    element('div', { class: 'actions' }, take),
  );
}

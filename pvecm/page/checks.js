// The findings of `pvecm doctor`.

import { get } from './api.js';
import { advised, badge, element, message, sentence } from './element.js';

/**
 * @typedef {{level: 'ok' | 'warn' | 'fail' | 'unknown', check: string, subject: string, what: string,
 *   advice: import('./element.js').Advice}} Finding
 */

const WORDS = { ok: 'OK', warn: 'Warning', fail: 'Failure', unknown: 'Not checked' };
const ORDER = ['fail', 'warn', 'unknown'];

/** The section, and a function that runs the checks. */
export function checksSection() {
  const again = element('button', { type: 'button', class: 'small' }, 'Check again');
  const results = element('div', { class: 'stack', 'aria-live': 'polite' });
  let isOutdated = false;
  const run = async () => {
    isOutdated = again.disabled;
    if (isOutdated) return;
    again.disabled = true;
    results.replaceChildren(
      element('p', { class: 'busy' }, 'Checking this node and asking the others…'),
    );
    try {
      const report = await get('/pvecm/doctor');
      results.replaceChildren(...findings(report.findings));
    } catch (failure) {
      results.replaceChildren(element('p', { class: 'failure' }, message(failure)));
    } finally {
      again.disabled = false;
    }
    if (isOutdated) run();
  };
  again.addEventListener('click', run);
  const section = element(
    'section',
    { class: 'panel' },
    element('header', {}, element('h2', {}, 'Checks'), again),
    results,
  );
  return { section, run };
}

/** @param {Finding[]} all */
function findings(all) {
  const troubles = all.filter((finding) => finding.level !== 'ok');
  troubles.sort((a, b) => ORDER.indexOf(a.level) - ORDER.indexOf(b.level));
  const good = all.filter((finding) => finding.level === 'ok');
  const shown = [];
  if (troubles.length > 0) {
    shown.push(element('ul', { class: 'findings' }, ...troubles.map(entry)));
  }
  if (good.length > 0) {
    const checks = good.length === 1 ? '1 check' : `${good.length} checks`;
    const summary = element('summary', {}, `${checks} passed`);
    shown.push(
      element('details', {}, summary, element('ul', { class: 'findings' }, ...good.map(entry))),
    );
  }
  return shown;
}

/** @param {Finding} finding */
function entry({ level, check, subject, what, advice }) {
  return element(
    'li',
    {},
    badge({ level, text: WORDS[level] }),
    element(
      'div',
      {},
      element('p', {}, element('strong', {}, sentence(`${check}: ${subject}`))),
      element('p', {}, sentence(what)),
      advice.length > 0 ? element('p', { class: 'fix' }, 'Fix: ', ...advised(advice)) : null,
    ),
  );
}

// Shows a task as it runs, and its result.

import { ApiError, get, logout, Unreachable } from './api.js';
import { advised, element, message } from './element.js';

/**
 * @typedef {object} Task
 * @property {string} upid
 * @property {string} title
 * @property {string} done What to say once it has succeeded.
 * @property {'stay' | 'login'} next Whether a new login is needed, as the node has new keys.
 */

/**
 * @typedef {object} Ways Where the view leads.
 * @property {() => void} close After a success.
 * @property {() => void} back After a failure.
 * @property {() => void} expire When a new login is needed to go on.
 */

/** Pause between two requests, in milliseconds. */
const INTERVAL = 700;
/** Number of lines in a request. */
const LINES = 500;
/** Where the task is kept while the page is loaded again. */
const KEPT = 'task';

/** @returns {Task | null} The task whose result has not been seen yet. */
export function keptTask() {
  return JSON.parse(sessionStorage.getItem(KEPT) ?? 'null');
}

/**
 * @param {Task} task
 * @param {Ways} ways
 * @returns {import('./main.js').View}
 */
export function progressView(task, ways) {
  sessionStorage.setItem(KEPT, JSON.stringify(task));
  const state = element('h1', { class: 'busy' }, task.title);
  const lines = element('ol', { class: 'log', 'aria-label': 'Log' });
  const end = element('div', { class: 'stack' });
  const stop = new AbortController();
  let hasEnded = false;
  follow(task, lines, end, stop.signal).then((result) => {
    if (stop.signal.aborted) return;
    if (result === null) return ways.expire();
    hasEnded = true;
    const isGood = result === 'OK';
    state.className = isGood ? 'done' : 'failed';
    state.textContent = isGood ? task.done : `${task.title} failed`;
    end.replaceChildren(...(isGood ? success(task, ways.close) : failed(result, ways.back)));
    end.querySelector('button')?.focus();
  });
  return {
    title: task.title,
    content: [
      element('div', { role: 'status' }, state),
      element('section', { class: 'panel' }, lines),
      end,
    ],
    isQuiet: true,
    end: () => {
      stop.abort();
      if (hasEnded) sessionStorage.removeItem(KEPT);
    },
  };
}

/**
 * Shows the log until the task has ended.
 * @param {Task} task
 * @param {HTMLElement} lines
 * @param {HTMLElement} place
 * @param {AbortSignal} stop
 * @returns {Promise<string | null>} The result, or null if the view was left or needs a login.
 */
async function follow({ upid }, lines, place, stop) {
  const path = `/nodes/${upid.split(':')[1]}/tasks/${encodeURIComponent(upid)}`;
  let seen = 0;
  while (!stop.aborted) {
    try {
      const { status, exitstatus } = await get(`${path}/status`);
      /** @type {{n: number, t: string}[]} */
      const log = await get(`${path}/log`, { start: `${seen}`, limit: `${LINES}` });
      place.replaceChildren();
      if (!isEmpty(log)) {
        seen += log.length;
        // The last line repeats the result.
        const shown = log.filter(({ t }) => !t.startsWith('TASK '));
        lines.append(...shown.map(({ t }) => element('li', {}, t)));
        lines.lastElementChild?.scrollIntoView({ block: 'nearest' });
      }
      if (status === 'stopped' && log.length < LINES) return exitstatus;
    } catch (failure) {
      if (failure instanceof ApiError && failure.status === 401) return null;
      if (failure instanceof ApiError && failure.status < 500) return failure.message;
      place.replaceChildren(...waiting(failure));
    }
    await new Promise((resolve) => setTimeout(resolve, INTERVAL));
  }
  return null;
}

/**
 * Whether the API has only said that the log is empty.
 * @param {{n: number, t: string}[]} log
 */
function isEmpty(log) {
  return log.length === 1 && log[0]?.n === 1 && log[0].t === 'no content';
}

/** @param {unknown} failure */
function waiting(failure) {
  const notice = element('p', { class: 'notice' }, message(failure));
  if (!(failure instanceof Unreachable)) return [notice];
  const again = element('button', { click: reload }, 'Load again');
  return [notice, element('div', { class: 'actions' }, again)];
}

/**
 * @param {Task} task
 * @param {() => void} close
 */
function success(task, close) {
  const goOn = () => {
    if (task.next === 'stay') return close();
    sessionStorage.removeItem(KEPT);
    logout();
    reload();
  };
  const actions = element(
    'div',
    { class: 'actions' },
    element(
      'button',
      { class: 'primary', click: goOn },
      task.next === 'login' ? 'Log in again' : 'Continue',
    ),
  );
  if (task.next === 'stay') return [actions];
  const notice =
    'This node has a new certificate, issued by the cluster. Your browser may ask you to accept it, ' +
    'and you have to log in again. ';
  const fingerprint = advised([
    { command: 'pvecm certs' },
    { text: ' on the node shows the fingerprint.' },
  ]);
  return [element('p', { class: 'notice' }, notice, fingerprint), actions];
}

/**
 * @param {string} result
 * @param {() => void} back
 */
function failed(result, back) {
  return [
    element('p', { class: 'failure', role: 'alert' }, result),
    element(
      'div',
      { class: 'actions' },
      element('button', { class: 'primary', click: back }, 'Back'),
    ),
  ];
}

function reload() {
  // Unlike a change of the address, this does not open another view first.
  history.replaceState(null, '', '#/');
  location.reload();
}

// The frame of the page: login, navigation, and the state in the header.

import { addView } from './add.js';
import { ApiError, login, logout, resume } from './api.js';
import { conflictsView } from './conflicts.js';
import { createView } from './create.js';
import { deploysView } from './deploys.js';
import { badge, element, message, nodes } from './element.js';
import { filesView } from './files.js';
import { historyView } from './history.js';
import { isPlain } from './host.js';
import { joinView } from './join.js';
import { logView } from './log.js';
import { loginView } from './login.js';
import { optionsView } from './options.js';
import { overview } from './overview.js';
import { keptTask, progressView } from './progress.js';
import { servicesView } from './services.js';
import { condition, readState } from './state.js';

/**
 * @typedef {object} View
 * @property {string} title
 * @property {HTMLElement[]} content
 * @property {(state: import('./state.js').State) => void} [update] Shows a new state.
 * @property {() => boolean} [isChanged] Whether there is unsaved text.
 * @property {() => void} [end] Runs when the view is left.
 * @property {boolean} [isQuiet] Whether the state is not read while it is shown.
 *
 * @typedef {object} Page
 * @property {() => string} node Name of this node.
 * @property {(task: import('./progress.js').Task) => void} follow Shows a task.
 * @property {(text: string) => void} notify Shows a message until the next view.
 */

/** Pause between two looks at the state, in milliseconds. */
const INTERVAL = 3000;
/** How the links of 'pvecm login' begin. */
const LINK = '#login=';
const SECTIONS = {
  '': 'Overview',
  files: 'Files',
  services: 'Services',
  history: 'History',
  conflicts: 'Conflicts',
  log: 'Log',
  ...(isPlain ? {} : { options: 'Options' }),
};

const title = element('strong');
const subtitle = element('span');
const mark = element('div', { class: 'mark', role: 'status' });
const notice = element('p', { class: 'failure', role: 'alert', hidden: true });
const content = element('main', { id: 'content', tabIndex: -1 });
const links = Object.entries(SECTIONS).map(([name, text]) =>
  element('a', { href: `#/${name}` }, text),
);
const navigation = element('nav', { 'aria-label': 'Sections' }, ...links);

/** @type {View} */
const NOTHING = { title: '', content: [] };
let view = NOTHING;
/** @type {import('./state.js').State | null} */
let state = null;
let timer = 0;
/** Number of looks at the state; only the answer to the last one counts. */
let looks = 0;
let address = '';

/** @type {Page} */
const page = {
  node: () => state?.node ?? location.hostname,
  follow: (task) => {
    const from = view;
    follow(task, () => show(from));
  },
  notify: (text) => {
    notice.replaceChildren(...nodes([text]));
    notice.hidden = false;
  },
};

/**
 * @param {import('./progress.js').Task} task
 * @param {() => void} back
 */
function follow(task, back) {
  show(progressView(task, { close: () => go('#/'), back, expire }));
}

function expire() {
  // The cookie stays: another tab may use it to follow a task.
  askForLogin('Your login has expired.');
}

/** @param {string} text */
function askForLogin(text = '') {
  stopLooking();
  view.end?.();
  document.title = `Log in: ${location.hostname}`;
  document.body.replaceChildren(loginView(open, text));
  focusStart(document.body);
}

function open() {
  const leave = () => {
    if (!mayLeave()) return;
    logout();
    askForLogin();
    view = NOTHING;
  };
  document.body.replaceChildren(
    element('a', { class: 'skip', href: '#content', click: skip }, 'Skip to content'),
    element(
      'header',
      { class: 'top' },
      element(
        'a',
        { class: 'brand', href: '#/' },
        element('img', { src: '/icon.svg', alt: '' }),
        title,
        subtitle,
      ),
      navigation,
      mark,
      element('button', { class: 'small', click: leave }, 'Log out'),
    ),
    notice,
    content,
  );
  // The login had expired.
  if (view.isChanged?.() && location.hash === address) return show(view);
  const task = keptTask();
  // The login that can read the result of a join remains valid, unlike the one that started it.
  if (task) follow({ ...task, next: 'stay' }, route);
  else route();
}

/** Asks before unsaved text is lost. */
function mayLeave() {
  return !view.isChanged?.() || confirm('Discard what you have entered?');
}

/** @param {Event} event */
function skip(event) {
  event.preventDefault();
  content.focus();
}

/** @param {string} hash */
function go(hash) {
  if (location.hash === hash || (hash === '#/' && !location.hash)) route();
  else location.hash = hash;
}

/**
 * A part of the address. One that was typed may have a percent sign that means itself.
 * @param {string} part
 */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** Shows the view for the address. */
function route() {
  const [section = '', ...rest] = location.hash
    .replace(/^#\/?/, '')
    .split('/')
    .filter(Boolean)
    .map(decoded);
  const views = {
    add: () => addView(),
    create: () => createView(page),
    join: () => joinView(page),
    ...(isPlain ? {} : { options: () => optionsView() }),
    files: () => filesView(rest),
    services: () => (rest[0] ? deploysView(rest[0]) : servicesView()),
    history: () => historyView(rest),
    conflicts: () => conflictsView(rest[0]),
    log: () => logView(),
  };
  address = location.hash;
  for (const link of links) {
    const isCurrent = link.getAttribute('href') === `#/${section}`;
    link.setAttribute('aria-current', isCurrent ? 'page' : 'false');
  }
  const make = Object.hasOwn(views, section)
    ? views[/** @type {keyof typeof views} */ (section)]
    : null;
  show(make ? make() : overview(page));
}

/** @param {View} next */
function show(next) {
  view.end?.();
  view = next;
  notice.hidden = true;
  content.replaceChildren(...view.content);
  focusStart(content);
  if (state) showState(state);
  // A task changes the state, which is not read meanwhile.
  mark.hidden = view.isQuiet ?? false;
  if (view.isQuiet) stopLooking();
  else look();
}

/**
 * Moves the focus to the first field, or to the new content for screen readers.
 * @param {HTMLElement} place
 */
function focusStart(place) {
  const start = place.querySelector('[data-focus]') ?? place;
  if (start instanceof HTMLElement) start.focus({ preventScroll: true });
}

/** Reads the state again and again, while the page is visible. */
async function look() {
  stopLooking();
  const own = looks;
  try {
    const now = document.hidden ? state : await readState(state);
    if (own !== looks) return;
    state = now;
    if (state) showState(state);
  } catch (failure) {
    if (own !== looks) return;
    if (failure instanceof ApiError && failure.status === 401) return expire();
    page.notify(message(failure));
  }
  timer = setTimeout(look, INTERVAL);
}

/** Also ignores an answer that is still to come. */
function stopLooking() {
  clearTimeout(timer);
  looks += 1;
}

/** @param {import('./state.js').State} now */
function showState(now) {
  const { level, text } = condition(now);
  title.textContent = now.cluster ?? now.node;
  subtitle.textContent = now.cluster ? now.node : '';
  if (mark.textContent !== text) mark.replaceChildren(badge({ level, text }));
  document.title = `${level === 'ok' || level === 'unknown' ? '' : `${text}: `}${now.node} – ${view.title}`;
  view.update?.(now);
}

// The result of a task does not have its own address, so a link may lead to the current one.
document.addEventListener('click', ({ target }) => {
  const link = target instanceof Element && target.closest('header a');
  if (link instanceof HTMLAnchorElement && link.hash === location.hash && mayLeave()) route();
});
addEventListener('hashchange', () => {
  if (location.hash.startsWith(LINK)) return void start();
  if (location.hash === address) return;
  if (!mayLeave()) {
    history.replaceState(null, '', address || '#/');
    return;
  }
  if (content.isConnected) route();
});
addEventListener('beforeunload', (event) => {
  if (view.isChanged?.()) event.preventDefault();
});
document.addEventListener('visibilitychange', () => {
  if (document.hidden) return;
  if (content.isConnected && !view.isQuiet) look();
  // A link may have been opened in another tab, while this one has unsaved text.
  if (isPlain && !content.isConnected && view.isChanged?.()) start();
});

/** Logs in with the link that has opened the page, or continues an earlier login. */
async function start() {
  const secret = location.hash.startsWith(LINK) ? location.hash.slice(LINK.length) : '';
  try {
    if (secret) await login(secret);
    // Only a page that is replaced by another leaves the browser's history.
    if (secret && !view.isChanged?.()) return location.replace('/');
    if (secret) history.replaceState(null, '', address);
    if (secret || (await resume())) open();
    else askForLogin();
  } catch (failure) {
    if (secret) history.replaceState(null, '', address || '/');
    const isRefused = failure instanceof ApiError && failure.status === 401;
    askForLogin(isRefused ? 'This link was already used, or has expired.' : message(failure));
  }
}

start();

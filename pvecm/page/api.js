// The node's API, which is the same for this page and for all other clients.

const BASE = '/api2/json';
const COOKIE = 'PVEAuthCookie';
const USER = 'root@pam';
/** Where the browser keeps the number of seconds by which its clock is ahead of the node's. */
const CLOCK_AHEAD = 'pvecm-clock-ahead';
/** How long a ticket is valid, in seconds. */
const LIFETIME = 2 * 3600;
/** Age at which a ticket is renewed, in seconds. */
const RENEWAL = 30 * 60;
/** Longer than any call takes, in milliseconds. */
const PATIENCE = 90_000;

/** An error response. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} text
   * @param {Record<string, string>} [errors]
   */
  constructor(status, text, errors) {
    super(text);
    this.status = status;
    this.errors = errors ?? {};
  }
}

/** The node does not respond, or the browser does not trust its certificate. */
export class Unreachable extends Error {
  constructor() {
    super(
      'No response from this node. It may have a new certificate: open this page in a new tab to accept it.',
    );
  }
}

/** Proves that a change comes from this page. */
let csrfToken = '';

/**
 * @param {'GET' | 'POST' | 'PUT' | 'DELETE'} method
 * @param {string} path
 * @param {Record<string, string>} [params]
 * @returns {Promise<any>}
 */
async function send(method, path, params = {}) {
  const isRead = method === 'GET';
  const hasBody = method === 'POST' || method === 'PUT';
  const query = hasBody ? '' : `?${new URLSearchParams(params)}`;
  let response;
  try {
    response = await fetch(`${BASE}${path}${query}`, {
      method,
      body: hasBody ? JSON.stringify(params) : undefined,
      headers: isRead ? {} : { 'Content-Type': 'application/json', CSRFPreventionToken: csrfToken },
      // Files and logs do not belong into the cache on disk.
      cache: 'no-store',
      signal: AbortSignal.timeout(PATIENCE),
    });
  } catch {
    throw new Unreachable();
  }
  const body = await response.json().catch(() => ({}));
  if (response.ok) return body.data;
  const text = (body.message ?? response.statusText).trim();
  throw new ApiError(response.status, text || `Error ${response.status}`, body.errors);
}

/**
 * @param {string} path
 * @param {Record<string, string>} [params]
 */
export const get = (path, params) => call('GET', path, params);
/**
 * @param {string} path
 * @param {Record<string, string>} [params]
 */
export const post = (path, params) => call('POST', path, params);
/**
 * @param {string} path
 * @param {Record<string, string>} [params]
 */
export const put = (path, params) => call('PUT', path, params);
/**
 * @param {string} path
 * @param {Record<string, string>} [params]
 */
export const remove = (path, params) => call('DELETE', path, params);

/**
 * @param {'GET' | 'POST' | 'PUT' | 'DELETE'} method
 * @param {string} path
 * @param {Record<string, string>} [params]
 */
async function call(method, path, params) {
  // Another tab may have renewed the ticket, but not this tab's token.
  const oldest = Math.max(ticketAge(), age(csrfToken));
  // Tasks are followed with the ticket that started them.
  if (!path.includes('/tasks/') && oldest > RENEWAL) await resume();
  return send(method, path, params);
}

/**
 * Logs in with root's password, the secret of a link, or a valid ticket.
 * @param {string} password
 */
export async function login(password) {
  const made = await send('POST', '/access/ticket', { username: USER, password });
  csrfToken = made.CSRFPreventionToken;
  setCookie(made.ticket);
  localStorage.setItem(CLOCK_AHEAD, String(Date.now() / 1000 - Number.parseInt(csrfToken, 16)));
}

/**
 * Continues an earlier login.
 * @returns {Promise<boolean>} Whether there is one.
 */
export async function resume() {
  const known = ticket();
  // Proxmox VE's interface has the same cookie, and another user must stay logged in there.
  if (known.split(':')[1] !== USER || ticketAge() >= LIFETIME) return false;
  try {
    await login(known);
    return true;
  } catch (failure) {
    if (failure instanceof ApiError && failure.status === 401) {
      logout();
      return false;
    }
    throw failure;
  }
}

/** Forgets the login. */
export function logout() {
  csrfToken = '';
  setCookie('');
}

/** @returns {string} */
function ticket() {
  const pairs = document.cookie.split('; ').map((pair) => pair.split('='));
  return decodeURIComponent(pairs.find(([name]) => name === COOKIE)?.[1] ?? '');
}

function ticketAge() {
  return age(ticket().split(':')[2]);
}

/**
 * Seconds since a ticket or token was issued, by the node's clock; 0 if there is none.
 * @param {string} [stamp] Starts with the time in hexadecimal digits.
 */
function age(stamp = '') {
  const issued = Number.parseInt(stamp, 16);
  const ahead = Number(localStorage.getItem(CLOCK_AHEAD)) || 0;
  return Number.isNaN(issued) ? 0 : Date.now() / 1000 - ahead - issued;
}

/**
 * Like Proxmox VE's interface, which shares it, this lets the cookie end with the browser.
 * @param {string} value Empty to remove it.
 */
function setCookie(value) {
  const flags = `Path=/; Secure; SameSite=Strict${value ? '' : '; Max-Age=0'}`;
  // biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API is missing in older browsers
  document.cookie = `${COOKIE}=${encodeURIComponent(value)}; ${flags}`;
}

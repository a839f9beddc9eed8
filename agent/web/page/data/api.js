// Requests to the agent (docs/api.md), and the session that authorizes them.
import { redraw } from '../lib/render.js';
import { url } from '../lib/route.js';

const REQUEST_TIMEOUT_MS = 30_000;
/** How long a new tab waits for the key of another one. */
const BORROW_TIMEOUT_MS = 1000;

export const UNREACHABLE = { code: 'unreachable', message: 'the agent does not answer', hint: null };

/** `user` is set once the session is open, and `ended` once the agent has refused its key or code. */
export const session = { user: null, read_only: false, ended: false };

export const api = (segments, parameters) => url(['v1', ...segments], parameters);
export const SUMMARY = api(['summary']);
export const jobOverviewPath = (owner, job, index) => api(['summary', 'jobs', owner, job], { index });
export const nodeOverviewPath = node => api(['summary', 'nodes', node]);

let build = null;

/** Loads the page again after an upgrade of the agent. The key and the address stay. */
export function checkBuild(seen) {
  build ??= seen;
  if (seen && seen !== build) location.reload();
}

/** Returns a successful response. Throws `{code, message, hint}`. */
export async function request(path, { headers, ...options }) {
  const key = sessionStorage.getItem('key');
  const authorization = key && { Authorization: `Bearer ${key}` };
  const response = await fetch(path, { ...options, cache: 'no-store', headers: { ...authorization, ...headers } })
    .catch(() => Promise.reject(UNREACHABLE));
  checkBuild(response.headers.get('Covey-Build'));
  if (response.ok) return response;
  if (response.status === 401 && session.user) {
    session.ended = true;
    redraw();
  }
  throw (await response.json().catch(() => null))?.error ?? UNREACHABLE;
}

async function json(path, options) {
  const response = await request(path, { ...options, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  return response.json().catch(() => Promise.reject(UNREACHABLE));
}

export const get = path => json(path, {});

/** Requests with the same `id` take effect once. */
export function post(path, body, id) {
  const headers = { 'Content-Type': 'application/json', ...(id && { 'Idempotency-Key': id }) };
  return json(path, { method: 'POST', headers, body: JSON.stringify(body) });
}

// A link that is opened in a new tab has no `sessionStorage`. That tab asks the others of this origin for their key.
const keys = new BroadcastChannel('covey keys');
keys.addEventListener('message', ({ data }) => {
  if (data.wanted && session.user && !session.ended) keys.postMessage({ key: sessionStorage.getItem('key') });
});

function borrowKey() {
  keys.postMessage({ wanted: true });
  return new Promise(resolve => {
    keys.addEventListener('message', ({ data }) => data.key && resolve(data.key));
    setTimeout(resolve, BORROW_TIMEOUT_MS, '');
  });
}

/** The one-time code in the link of `covey ui`. */
export const codeInAddress = () => /^#code=(.+)/.exec(location.hash)?.[1];

/** Opens the session with the address's code, or else with a known key. Throws if the agent cannot decide. */
export async function openSession() {
  const ifRefused = error => (error.code === 'unauthenticated' ? null : Promise.reject(error));
  const code = codeInAddress();
  let opened = code && (await post(api(['session']), { code }).catch(ifRefused));
  if (code) history.replaceState(null, '', '#/');
  sessionStorage.setItem('key', opened?.key || sessionStorage.getItem('key') || (await borrowKey()));
  opened ??= await get(api(['session'])).catch(ifRefused);
  if (!opened) sessionStorage.removeItem('key');
  Object.assign(session, { user: opened?.user, read_only: opened?.read_only, ended: !opened });
}

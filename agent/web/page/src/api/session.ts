// Who is signed in, and what they may do. The rights only hide controls: the agent checks each request.
//
// The key of `covey ui` belongs to a tab, and is in `sessionStorage`. The key from a sign-in link belongs to the
// browser, and is in `localStorage`.
import { signInCode, uiCode } from '../lib/address';
import { Observable, share, useObserved } from '../lib/observable';
import { bearerKey, del, get, post } from './client';
import { nullIf, refusalOf } from './error';
import type { Refusal, Schema } from './types';

const RETRY_INTERVAL_MS = 1000;
const RIGHTS_INTERVAL_MS = 60_000;
/** How long a new tab waits for the key of another one, before it asks for a link. */
const BORROW_TIMEOUT_MS = 1000;

export type Session = Omit<Schema<'Session'>, 'key'> & { grants: string[] };

export type SessionState =
  { phase: 'opening'; error?: Refusal } | { phase: 'open'; session: Session } | { phase: 'ended' };

export const sessionState = new Observable<SessionState>({ phase: 'opening' });

/** It stays after its end, so that drafts keep their owner. */
let latest: Session | null = null;

export const currentUser = () => latest?.user ?? '';
export const isAdmin = () => latest?.is_admin ?? false;

function hasRight(owner: string, ...others: string[]): boolean {
  const rights = [`jobs:${owner}`, 'admin.jobs', ...others];
  return isAdmin() || owner === currentUser() || rights.some((right) => latest?.grants.includes(right));
}

/** Whether to request an owner's logs, job files and backups. Each denied request would go into the audit log. */
export function mayRead(owner: string): boolean {
  return hasRight(owner, 'read.jobs');
}

/** Whether the user may change an owner's jobs and stacks. Without an owner: nodes, users and the cell. */
export function mayChange(owner?: string): boolean {
  return !latest?.read_only && (owner === undefined ? isAdmin() : hasRight(owner));
}

/** The session. Views and their dialogs are rendered only after it has opened. */
export function useSession(): Session {
  useObserved(sessionState);
  if (!latest) throw new Error('the session is not open');
  return latest;
}

/** Returns null if the agent rejects the key. */
async function describe(key: string): Promise<Session | null> {
  const session = await get('/v1/session', { key }).catch(nullIf('unauthenticated'));
  if (!session) return null;
  const users = session.is_admin ? null : await get('/v1/users', { key }).catch(nullIf('denied'));
  const user = users?.items.find(({ name }) => name === session.user);
  return { ...session, grants: user?.grants ?? [] };
}

function adopt(key: string, session: Session) {
  // Nothing that was loaded for one user may be shown to the next.
  if (latest && latest.user !== session.user) return location.reload();
  latest = share(latest, session);
  bearerKey.set(key);
  sessionState.set(share(sessionState.value, { phase: 'open', session: latest }));
}

async function tryStored(storage: Storage): Promise<boolean> {
  const key = storage.getItem('key');
  if (!key) return false;
  const session = await describe(key);
  // The user may have signed in meanwhile.
  if (storage.getItem('key') !== key) return tryStored(storage);
  if (session) adopt(key, session);
  else storage.removeItem('key');
  return session !== null;
}

// A link that is opened in a new tab has no `sessionStorage`. That tab asks the others for their key.
const tabs = new BroadcastChannel('covey keys');
tabs.addEventListener('message', ({ data }: MessageEvent<{ wanted?: true; key?: string }>) => {
  const key = sessionStorage.getItem('key');
  if (data.wanted && key && key === bearerKey.value) tabs.postMessage({ key });
});

/** A tab that is busy or in the background can answer after the timeout. */
function openWithLateKey(key: string) {
  if (latest || signInCode.value) return;
  sessionStorage.setItem('key', key);
  open();
}

async function tryBorrowed(): Promise<boolean> {
  if (latest || signInCode.value) return false;
  tabs.postMessage({ wanted: true });
  const answer = new Promise<string>((resolve) => {
    tabs.addEventListener('message', ({ data }) => data.key && resolve(data.key));
  });
  const timeout = new Promise<null>((resolve) => setTimeout(resolve, BORROW_TIMEOUT_MS, null));
  const key = await Promise.race([answer, timeout]);
  if (key) sessionStorage.setItem('key', key);
  else answer.then(openWithLateKey);
  return tryStored(sessionStorage);
}

async function redeemUiCode() {
  const code = uiCode.value;
  if (!code) return;
  const opened = await post('/v1/session', { body: { code }, key: '' }).catch(nullIf('unauthenticated'));
  if (opened?.key) sessionStorage.setItem('key', opened.key);
  uiCode.set(null);
}

let retry: number | undefined;

/** Opens the session with the best key that is known, or renews its rights. */
async function open() {
  clearTimeout(retry);
  try {
    await redeemUiCode();
    const isOpen =
      (await tryStored(sessionStorage)) || (await tryStored(localStorage)) || (await tryBorrowed());
    if (isOpen) retry = setTimeout(open, RIGHTS_INTERVAL_MS);
    else sessionState.set({ phase: 'ended' });
  } catch (error) {
    if (sessionState.value.phase === 'opening')
      sessionState.set({ phase: 'opening', error: refusalOf(error) });
    retry = setTimeout(open, RETRY_INTERVAL_MS);
  }
}

/** Opens the session, and keeps it current. */
export function startSession() {
  uiCode.subscribe(() => uiCode.value && open());
  bearerKey.subscribe(() => bearerKey.value || open());
  // Another tab has signed in or out.
  addEventListener('storage', ({ key }) => key === 'key' && open());
  open();
}

/** A label such as "Firefox on Linux". Browsers also name those that they descend from, so the order matters. */
function browserLabel(): string {
  const find = (names: string[]) => names.find((name) => navigator.userAgent.includes(name));
  const browser = find(['Firefox', 'Edg', 'Chrome', 'Safari'])?.replace('Edg', 'Edge') ?? 'A browser';
  const system = find(['Android', 'iPhone', 'iPad', 'Windows', 'Mac', 'Linux']);
  return system ? `${browser} on ${system}` : browser;
}

/** Returns the user whom a link would sign in, without using it up. */
export async function checkSignIn(code: string): Promise<string> {
  const { user } = await post('/v1/sign-in', { body: { code, check: true }, key: '' });
  return user;
}

/** Uses up a link, and keeps the key for this browser. */
export async function signIn(code: string) {
  const { key } = await post('/v1/sign-in', { body: { code, browser: browserLabel() }, key: '' });
  if (!key) throw new Error('the agent has sent no key');
  const replaced = localStorage.getItem('key');
  localStorage.setItem('key', key);
  sessionStorage.removeItem('key');
  // If this fails, the old key stays in the list of browsers, where the user can revoke it.
  if (replaced) await del('/v1/session', { key: replaced }).catch(() => {});
  await open();
}

/** Revokes the key, and discards this tab's drafts. */
export async function signOut() {
  await del('/v1/session');
  if (localStorage.getItem('key') === bearerKey.value) localStorage.removeItem('key');
  sessionStorage.clear();
  bearerKey.set(null);
}

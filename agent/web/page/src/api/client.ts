// Requests to the agent (docs/api.md). A route is named by its template in the OpenAPI description.
import { type Query, queryString } from '../lib/address';
import { Observable } from '../lib/observable';
import { checkBuild } from '../lib/reload';
import { ApiError, UNREACHABLE, refusalOf } from './error';
import type { Answer, AnyGetRoute, Argument, Input, Preview, Route } from './types';

const READ_TIMEOUT_MS = 30_000;
/** The cell may have to ask registries about each image. */
const CHANGE_TIMEOUT_MS = 300_000;
/** After these errors, a change may still have been committed. */
const UNDECIDED = [UNREACHABLE.code, 'unreachable', 'no_quorum', 'timeout'];

export interface Options {
  signal?: AbortSignal;
  timeoutMs?: number;
  /** Replaces the session's key. */
  key?: string;
  /** Answers the cell's question with yes. */
  isConfirmed?: boolean;
}

/** The input of any route. */
export interface AnyInput extends Options {
  path?: Record<string, string | number>;
  query?: Query;
  body?: unknown;
}

/** The session's bearer key. It is cleared when the agent rejects it. */
export const bearerKey = new Observable<string | null>(null);

/** A question from the cell that waits for the user. */
export const question = new Observable<{ text: string; answer(isYes: boolean): void } | null>(null);

/** The last change, if its outcome is unknown. Repeating it uses the same id, so it takes effect once. */
let undecided: { request: string; id: string; time: number } | null = null;

export function fill(route: string, input?: AnyInput, mode?: Query): string {
  const path = route.replace(/\{(\w+)\}/g, (_, name: string) =>
    encodeURIComponent(input?.path?.[name] ?? ''),
  );
  return path + queryString({ ...input?.query, ...mode });
}

/** The path and query of a GET, for `request` or a WebSocket. */
export function urlOf<R extends AnyGetRoute>(route: R, ...input: Argument<Input<'get', R>>): string;
export function urlOf(route: string, input?: AnyInput) {
  return fill(route, input);
}

function unreachable(): never {
  throw new ApiError(UNREACHABLE);
}

/** Sends a request with the key, and returns a successful response. There is no timeout. */
export async function request(url: string, init: RequestInit = {}, key = bearerKey.value): Promise<Response> {
  const headers = new Headers(init.headers);
  if (key) headers.set('Authorization', `Bearer ${key}`);
  const response = await fetch(url, { ...init, headers, cache: 'no-store', credentials: 'omit' }).catch(
    unreachable,
  );
  checkBuild(response.headers.get('Covey-Build'));
  if (response.ok) return response;
  if (response.status === 401 && key === bearerKey.value) bearerKey.set(null);
  const body = await response.json().catch(unreachable);
  throw new ApiError(body?.error ?? UNREACHABLE);
}

async function send(method: string, url: string, input: AnyInput = {}, id?: string): Promise<unknown> {
  const timeout = AbortSignal.timeout(
    input.timeoutMs ?? (method === 'GET' ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS),
  );
  const signal = input.signal ? AbortSignal.any([input.signal, timeout]) : timeout;
  const body = method === 'POST' ? JSON.stringify(input.body ?? {}) : undefined;
  const headers = new Headers();
  if (body) headers.set('Content-Type', 'application/json');
  if (id) headers.set('Idempotency-Key', id);
  if (input.isConfirmed) headers.set('Covey-Confirm', 'yes');
  const response = await request(url, { method, headers, body, signal }, input.key);
  return response.json().catch(unreachable);
}

async function isConfirmed(text: string): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  question.value?.answer(false);
  question.set({ text, answer: resolve });
  return promise.finally(() => question.value?.answer === resolve && question.set(null));
}

async function change(method: string, route: string, input?: AnyInput): Promise<unknown> {
  const url = fill(route, input);
  const text = JSON.stringify([method, url, input?.body]);
  const last = undecided;
  const isRepeated = last?.request === text && Date.now() - last.time < CHANGE_TIMEOUT_MS;
  const id = isRepeated ? last.id : crypto.randomUUID();
  undecided = null;
  try {
    return await send(method, url, input, id);
  } catch (error) {
    const refusal = refusalOf(error);
    if (refusal.code === 'unconfirmed') {
      if (await isConfirmed(refusal.message)) return change(method, route, { ...input, isConfirmed: true });
      throw new ApiError({ ...refusal, hint: 'nothing was changed' });
    }
    if (UNDECIDED.includes(refusal.code)) undecided = { request: text, id, time: Date.now() };
    if (refusal.code !== UNREACHABLE.code) throw error;
    throw new ApiError({ ...refusal, hint: 'the request may have arrived; it is safe to try again' });
  }
}

/** Reads a document by its URL, for the store. */
export const read = (url: string) => send('GET', url);

export function get<R extends Route<'get'>>(
  route: R,
  ...input: Argument<Input<'get', R> & Options>
): Promise<Answer<'get', R>>;
export function get(route: string, input?: AnyInput) {
  return send('GET', fill(route, input), input);
}

export function post<R extends Route<'post'>>(
  route: R,
  ...input: Argument<Input<'post', R> & Options>
): Promise<Answer<'post', R>>;
export function post(route: string, input?: AnyInput) {
  return change('POST', route, input);
}

export function del<R extends Route<'delete'>>(
  route: R,
  ...input: Argument<Input<'delete', R> & Options>
): Promise<Answer<'delete', R>>;
export function del(route: string, input?: AnyInput) {
  return change('DELETE', route, input);
}

/** A POST that changes nothing, such as a plan. Unlike `post`, it leaves the id of an undecided change alone. */
export function ask<R extends Route<'post'>>(
  route: R,
  ...input: Argument<Input<'post', R> & Options>
): Promise<Answer<'post', R>>;
export function ask(route: string, input?: AnyInput) {
  return send('POST', fill(route, input), input);
}

/** Asks what a POST would do, with `dry_run`. */
export function preview<R extends Route<'post', 'dry-run'>>(
  route: R,
  ...input: Argument<Input<'post', R> & Options>
): Promise<Preview<R>>;
export function preview(route: string, input?: AnyInput) {
  return send('POST', fill(route, input, { dry_run: true }), input);
}

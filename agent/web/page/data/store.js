// The documents that views read. A view asks for them while it is drawn and gets `{data, error}`, both absent at
// first. The store fetches them, redraws when they change, and ends what the last render has not asked for.
import { clock } from '../lib/format.js';
import { afterRender, redraw } from '../lib/render.js';
import { SUMMARY, get, session } from './api.js';
import { subscribe } from './stream.js';

/** A tab that is hidden for this long leaves the stream. Then it reads only the summary, for its title. */
const HIDDEN_TIMEOUT_MS = 30_000;
const HIDDEN_INTERVAL_MS = 60_000;
const RETRY_INTERVAL_MS = 5000;
/** Items of logs and events are drawn together after this time. */
const BATCH_INTERVAL_MS = 200;
/** Documents are kept for this long after their last use, so that going back shows them at once. */
const KEEP_TIMEOUT_MS = 60_000;
/** After these errors the last document is wrong, not only old. */
const FINAL_ERRORS = ['not_found', 'denied'];

const entries = new Map();
const streamed = new Set();
let visibleAt = performance.now();
let batch = null;

const isAsleep = () => document.hidden && performance.now() - visibleAt > HIDDEN_TIMEOUT_MS;

function entryOf(path) {
  if (!entries.has(path)) entries.set(path, { due: 0 });
  return Object.assign(entries.get(path), { used: performance.now() });
}

function update(entry, { data, error }) {
  entry.error = error;
  if (data || FINAL_ERRORS.includes(error.code)) entry.data = data;
  if (data && entry === entries.get(SUMMARY)) clock.set(data.as_of, data.refresh_ms);
  redraw();
}

async function refresh(entry, path, interval) {
  if (performance.now() < entry.due) return;
  entry.due = Infinity;
  entry.isLoading = true;
  const answer = await get(path).then(data => ({ data }), error => ({ error }));
  entry.isLoading = false;
  entry.due = performance.now() + (answer.error ? RETRY_INTERVAL_MS : Math.max(interval, answer.data.refresh_ms ?? 0));
  update(entry, answer);
}

/**
 * A document that is costly to compute. It is read again after `interval` milliseconds, or its own `refresh_ms`, and
 * whenever `revision` changes.
 */
export function polled(path, interval, revision) {
  const entry = entryOf(path);
  if (entry.revision !== revision && !entry.isLoading) Object.assign(entry, { revision, due: 0 });
  if (!isAsleep()) refresh(entry, path, interval);
  return entry;
}

/** A document that the stream keeps up to date. */
export function live(path) {
  streamed.add(path);
  return entryOf(path);
}

/** A route with `follow`. `data` is an instance of `List`, whose method `add` gets each item. */
export const followed = (path, List) => Object.assign(live(path), { List });

/** The summary of the cell. Views are drawn only when it is there. */
export const summary = () => entryOf(SUMMARY).data;

/** Reads the polled documents again, after a change. */
export function invalidate() {
  for (const entry of entries.values()) entry.due = 0;
  redraw();
}

/** Takes the messages of the stream. */
export function receive(messages) {
  for (const { of, data, error, first } of messages) {
    const entry = entries.get(of);
    if (!entry || !(data || error)) continue;
    if (error || !entry.List) {
      update(entry, { data, error });
      continue;
    }
    if (first || !entry.data) entry.data = new entry.List();
    entry.data.add(data);
    entry.error = undefined;
    batch ??= setTimeout(() => {
      batch = null;
      redraw();
    }, first ? 0 : BATCH_INTERVAL_MS);
  }
}

afterRender(() => {
  if (!document.hidden) visibleAt = performance.now();
  if (isAsleep() && !session.ended) refresh(entryOf(SUMMARY), SUMMARY, HIDDEN_INTERVAL_MS);
  subscribe(isAsleep() ? [] : [...streamed].sort());
  streamed.clear();
  for (const [path, entry] of entries) {
    if (performance.now() - entry.used > KEEP_TIMEOUT_MS) entries.delete(path);
  }
});

// The documents that components read. Each is fetched once for all its readers, and only while it has any.
import { useLayoutEffect } from 'preact/hooks';
import { setClock } from '../lib/clock';
import { Observable, share, useObserved, useRerender, useSelected } from '../lib/observable';
import { type AnyInput, fill, read, urlOf } from './client';
import { refusalOf } from './error';
import { sessionState } from './session';
import { type Message, joinStream, subscribe } from './stream';
import type { Answer, Argument, Input, Item, Refusal, Route, Schema } from './types';

/** A tab that is hidden for this long leaves the stream. Then it reads only the summary, for its title. */
const HIDDEN_TIMEOUT_MS = 30_000;
const HIDDEN_INTERVAL_MS = 60_000;
const POLL_INTERVAL_MS = 10_000;
const RETRY_INTERVAL_MS = 5000;
/** Items of logs and events are rendered together after this time. */
const BATCH_INTERVAL_MS = 200;
/** Documents are kept for this long after their last use, so that going back shows them at once. */
const KEEP_TIMEOUT_MS = 60_000;
/** After these errors the last document is wrong, not only old. */
const FINAL_ERRORS = ['not_found', 'denied'];

/** Both fields are absent at first. After most errors, `data` is the last known document. */
export interface Loaded<T> {
  data?: T;
  error?: Refusal;
  /** A followed route has sent its last item. */
  isOver?: boolean;
}

/** Collects the items of a followed route. It must bound its own size. */
export interface Collector<T> {
  add(item: T): void;
}

interface Polling {
  /** A longer `refresh_ms` of the document takes precedence. */
  intervalMs?: number;
  /** The document is read again whenever this changes. */
  revision?: string | number | null;
}

/** How one component reads a document: by polling if there is an interval, or else from the stream. */
interface Reader extends Polling {
  List?: new () => Collector<unknown>;
}

function refreshMs(data: unknown): number {
  return data instanceof Object && 'refresh_ms' in data ? Number(data.refresh_ms) : 0;
}

class Entry {
  state = new Observable<Loaded<unknown>>({});
  readers = new Set<Reader>();
  usedAt = performance.now();
  revision: Polling['revision'];
  private isInvalid = true;
  private isLoading = false;
  private readAt = 0;
  private list?: Collector<unknown>;
  private batch?: number;

  constructor(readonly url: string) {}

  get isStreamed(): boolean {
    return [...this.readers].some((reader) => reader.intervalMs === undefined);
  }

  invalidate() {
    this.isInvalid = true;
  }

  /** Reads the document if it is older than `intervalMs`. */
  async poll(intervalMs: number) {
    const { data, error } = this.state.value;
    const waitMs = error ? RETRY_INTERVAL_MS : Math.max(intervalMs, refreshMs(data));
    if (this.isLoading || (!this.isInvalid && performance.now() - this.readAt < waitMs)) return;
    this.isInvalid = false;
    this.isLoading = true;
    const answer = await read(this.url).then(
      (data) => ({ data }),
      (error) => ({ error: refusalOf(error) }),
    );
    this.isLoading = false;
    this.readAt = performance.now();
    this.update(answer);
    if (this.isInvalid) scheduleSync();
  }

  receive({ data, error, end, first }: Message) {
    if (error) return this.update({ error });
    if (end) return this.update({ isOver: true });
    if (!data) return;
    const List = [...this.readers].find((reader) => reader.List)?.List;
    if (List) this.collect(data, first || !this.list ? new List() : this.list);
    else if (!this.list) this.update({ data });
  }

  private collect(item: unknown, list: Collector<unknown>) {
    const delay = list === this.list ? BATCH_INTERVAL_MS : 0;
    this.list = list;
    list.add(item);
    this.batch ??= setTimeout(() => {
      this.batch = undefined;
      this.state.set({ data: this.list });
    }, delay);
  }

  private update({ data, error, isOver }: Loaded<unknown>) {
    if (this.batch) {
      clearTimeout(this.batch);
      this.batch = undefined;
    }
    const before = this.state.value;
    // Components rely on the summary once it has arrived.
    const isWrong = error && FINAL_ERRORS.includes(error.code) && this !== summaryEntry;
    const kept = isWrong ? undefined : (this.list ?? before.data);
    this.state.set(share(before, { data: data ?? kept, error, isOver }));
  }
}

const entries = new Map<string, Entry>();
let visibleAt = performance.now();
let syncTimer: number | undefined;

function entryOf(url: string): Entry {
  const entry = entries.get(url) ?? new Entry(url);
  entries.set(url, entry);
  entry.usedAt = performance.now();
  return entry;
}

const summaryEntry = entryOf(urlOf('/v1/summary'));
summaryEntry.readers.add({});
// An entry holds the response of its route, which the compiler cannot know.
const summary = summaryEntry.state as Observable<Loaded<Schema<'CellSummary'>>>;
summary.subscribe(() => {
  const { data, error } = summary.value;
  if (data && !error) setClock(data.as_of, data.refresh_ms);
});

function receive(messages: Message[]) {
  for (const message of messages) entries.get(message.of)?.receive(message);
}

/** Makes the stream and the polling match what the components read. */
function sync() {
  syncTimer = undefined;
  const state = sessionState.value;
  if (state.phase !== 'open') return subscribe([]);
  joinStream(state.session.user, receive);
  if (!document.hidden) visibleAt = performance.now();
  if (performance.now() - visibleAt > HIDDEN_TIMEOUT_MS) {
    summaryEntry.poll(HIDDEN_INTERVAL_MS);
    return subscribe([]);
  }
  for (const entry of entries.values()) {
    const intervals = [...entry.readers].flatMap((reader) => reader.intervalMs ?? []);
    if (intervals.length > 0) entry.poll(Math.min(...intervals));
    if (entry.readers.size > 0) entry.usedAt = performance.now();
    else if (performance.now() - entry.usedAt > KEEP_TIMEOUT_MS) entries.delete(entry.url);
  }
  const streamed = [...entries.values()].filter((entry) => entry.isStreamed);
  subscribe(streamed.map((entry) => entry.url).sort());
}

function scheduleSync() {
  syncTimer ??= setTimeout(sync);
}

setInterval(scheduleSync, 1000);
sessionState.subscribe(scheduleSync);
document.addEventListener('visibilitychange', scheduleSync);

/** Reads the polled documents again, after a change. */
export function invalidate() {
  for (const entry of entries.values()) entry.invalidate();
  scheduleSync();
}

function useEntries(urls: string[], reader: Reader): Loaded<unknown>[] {
  const rerender = useRerender();
  const used = urls.map(entryOf);
  const shown = used.map((entry) => entry.state.value);
  useLayoutEffect(() => {
    const subscriptions = used.map((entry) => entry.state.subscribe(rerender));
    for (const entry of used) {
      entry.readers.add(reader);
      if (reader.revision === undefined || reader.revision === entry.revision) continue;
      entry.revision = reader.revision;
      entry.invalidate();
    }
    scheduleSync();
    return () => {
      for (const end of subscriptions) end();
      for (const entry of used) entry.readers.delete(reader);
      scheduleSync();
    };
  }, [urls.join(' '), reader.intervalMs, reader.revision]);
  return shown;
}

const NOTHING = {};

function useEntry(url: string | null, reader: Reader): Loaded<unknown> {
  return useEntries(url ? [url] : [], reader)[0] ?? NOTHING;
}

/** A document that the stream keeps up to date. With the input null, nothing is read. */
export function useLive<R extends Route<'get'>>(
  route: R,
  ...input: Argument<Input<'get', R> | null>
): Loaded<Answer<'get', R>>;
export function useLive(route: string, input?: AnyInput | null) {
  return useEntry(input === null ? null : fill(route, input), {});
}

/** A document that is costly to compute, or that rarely changes. With the input null, nothing is read. */
export function usePolled<R extends Route<'get'>>(
  route: R,
  ...input: Argument<(Input<'get', R> & Polling) | null>
): Loaded<Answer<'get', R>>;
export function usePolled(route: string, input?: (AnyInput & Polling) | null) {
  const reader = { intervalMs: input?.intervalMs ?? POLL_INTERVAL_MS, revision: input?.revision };
  return useEntry(input === null ? null : fill(route, input), reader);
}

/** Like `usePolled`, for several inputs. */
export function usePolledAll<R extends Route<'get'>>(
  route: R,
  inputs: Input<'get', R>[],
  intervalMs?: number,
): Loaded<Answer<'get', R>>[];
export function usePolledAll(route: string, inputs: AnyInput[], intervalMs = POLL_INTERVAL_MS) {
  return useEntries(
    inputs.map((input) => fill(route, input)),
    { intervalMs },
  );
}

type FollowedRoute = Route<'get', 'text/event-stream'>;

/**
 * A route with `follow`. `data` is an instance of `List`, which all readers of the same URL share. It changes in
 * place, but the returned object is new after each batch of items.
 */
export function useFollowed<R extends FollowedRoute, List extends Collector<Item<R>>>(
  route: R,
  input: Input<'get', R> | null,
  List: new () => List,
): Loaded<List>;
export function useFollowed(route: string, input: AnyInput | null, List: Reader['List']) {
  return useEntry(input && fill(route, input, { follow: true }), { List });
}

/** Like `useFollowed`, for several inputs. All tabs together can follow 32 paths. */
export function useFollowedAll<R extends FollowedRoute, List extends Collector<Item<R>>>(
  route: R,
  inputs: Input<'get', R>[],
  List: new () => List,
): Loaded<List>[];
export function useFollowedAll(route: string, inputs: AnyInput[], List: Reader['List']) {
  return useEntries(
    inputs.map((input) => fill(route, input, { follow: true })),
    { List },
  );
}

/** The summary of the cell with its error, for the frame. */
export const useSummaryState = () => useObserved(summary);

/** Whether the summary has arrived. */
export const useHasSummary = () => useSelected(summary, ({ data }) => data !== undefined);

function present({ data }: Loaded<Schema<'CellSummary'>>): Schema<'CellSummary'> {
  if (!data) throw new Error('the summary of the cell has not arrived');
  return data;
}

/** The summary of the cell, which changes every few seconds. Views are rendered only after it has arrived. */
export const useSummary = () => present(useObserved(summary));

/** Plain data that is derived from the summary. The component re-renders only when that data changes. */
export function useSummaryPart<Part>(select: (cell: Schema<'CellSummary'>) => Part): Part {
  return useSelected(summary, (loaded) => select(present(loaded)));
}

/** Why nothing can be changed at the moment, or null. */
export function useObstacle(): string | null {
  return useSelected(summary, ({ data, error }) => {
    if (error) return 'The agent is not responding.';
    return data?.stale ? 'Nothing can be changed while the cell has no placer.' : null;
  });
}

// One stream for all tabs of a browser, which allows only six connections to a host. Each tab announces the
// paths that it follows. The tab that holds a Web Lock, the leader, reads all of them and broadcasts the messages.
import { checkBuild } from '../lib/reload';
import { bearerKey, request, urlOf } from './client';
import { ApiError, UNREACHABLE, refusalOf } from './error';
import type { Item, Refusal } from './types';

/** The agent's limit for one stream. */
const MAX_PATHS = 32;
const RETRY_INTERVAL_MS = 1000;
const ANNOUNCE_INTERVAL_MS = 15_000;
/** The agent and the tabs send something at least every 15 s. After this time they count as gone. */
const SILENCE_TIMEOUT_MS = 40_000;
const TOO_MANY: Refusal = {
  code: 'busy',
  message: 'this browser shows too many views at once',
  hint: 'close some windows',
};

type PathEvent = Item<'/v1/stream'>;

export interface Message extends Pick<PathEvent, 'of' | 'id' | 'data' | 'error' | 'end'> {
  /** The items of this path begin anew. */
  first?: boolean;
}

type Broadcast =
  | { kind: 'new leader' }
  | { kind: 'paths'; tab: string; paths: string[]; positions: Map<string, string> }
  | { kind: 'build'; build: string | null }
  | { kind: 'messages'; messages: Message[] };

const tab = crypto.randomUUID();
let channel: BroadcastChannel | null = null;
let deliver: (messages: Message[]) => void = () => {};
let paths: string[] = [];
/** By path: the id of the last item that this tab has received. A new leader continues there. */
const positions = new Map<string, string>();
/** Aborted to give up the lock, or the wait for it. */
let candidacy: AbortController | null = null;
let leader: Leader | null = null;

/** Joins the other tabs of this user. Only the first call has an effect. */
export function joinStream(user: string, receiver: (messages: Message[]) => void) {
  if (channel) return;
  deliver = receiver;
  channel = new BroadcastChannel(`covey stream of ${user}`);
  channel.onmessage = ({ data }: MessageEvent<Broadcast>) => {
    // Late items from the previous leader would be delivered twice, since this tab has asked for them again.
    if (!(leader && data.kind === 'messages')) receive(data);
  };
  setInterval(announce, ANNOUNCE_INTERVAL_MS);
  addEventListener('pagehide', () => subscribe([]));
}

/** Sets the paths that this tab follows. A tab without any does not lead, since the browser may freeze it. */
export function subscribe(wanted: string[]) {
  if (!channel || wanted.join() === paths.join()) return;
  paths = wanted;
  for (const path of positions.keys()) {
    if (!paths.includes(path)) positions.delete(path);
  }
  if (paths.length === 0) {
    candidacy?.abort();
    candidacy = null;
  } else if (!candidacy) {
    candidacy = new AbortController();
    const { signal } = candidacy;
    // The request fails only when it is aborted.
    navigator.locks.request(channel.name, { signal }, () => lead(signal)).catch(() => {});
  }
  announce();
}

function lead(signal: AbortSignal): Promise<void> {
  signal.throwIfAborted();
  leader = new Leader();
  broadcast({ kind: 'new leader' });
  return new Promise((release) => {
    signal.addEventListener('abort', () => {
      leader?.disconnect();
      leader = null;
      release();
    });
  });
}

const announce = () => broadcast({ kind: 'paths', tab, paths, positions });
const publish = (messages: Message[]) => broadcast({ kind: 'messages', messages });

function broadcast(message: Broadcast) {
  channel?.postMessage(message);
  receive(message);
}

function receive(message: Broadcast) {
  switch (message.kind) {
    case 'new leader':
      return announce();
    case 'paths':
      return leader?.setPaths(message.tab, message.paths, message.positions);
    case 'build':
      return checkBuild(message.build);
    case 'messages':
      for (const { of, id, first } of message.messages) {
        if (id && paths.includes(of) && (first || positions.has(of))) positions.set(of, id);
      }
      return deliver(message.messages.filter(({ of }) => paths.includes(of)));
  }
}

class Leader {
  /** By tab: its paths, and when it announced them. */
  private tabs = new Map<string, { paths: string[]; time: number }>();
  /** By path: the id of its last item. */
  private ids = new Map<string, string>();
  /** Of all tabs, the latest first. */
  private paths: string[] = [];
  private timer?: number;
  private connection?: AbortController;

  setPaths(from: string, wanted: string[], received: Map<string, string>) {
    const added = wanted.filter((path) => !this.tabs.get(from)?.paths.includes(path));
    this.tabs.set(from, { paths: wanted, time: performance.now() });
    for (const [other, { time }] of this.tabs) {
      if (performance.now() - time > SILENCE_TIMEOUT_MS) this.tabs.delete(other);
    }
    const all = new Set([...added, ...[...this.tabs.values()].flatMap((other) => other.paths)]);
    if (added.length === 0 && all.size === this.paths.length) return;
    for (const path of added) {
      const position = received.get(path);
      if (position && !this.paths.includes(path)) this.ids.set(path, position);
      // A reader at another position needs the items from the beginning.
      if (position !== this.ids.get(path)) this.ids.delete(path);
    }
    for (const path of this.ids.keys()) {
      if (!all.has(path)) this.ids.delete(path);
    }
    // If there are too many, logs and events are left out, because their readers can poll instead.
    const isFollowed = (path: string) => Number(path.includes('follow=true'));
    this.paths = [...all].sort((a, b) => isFollowed(a) - isFollowed(b));
    this.reconnect(0);
  }

  disconnect() {
    clearTimeout(this.timer);
    this.connection?.abort();
  }

  private reconnect(delay: number) {
    this.disconnect();
    if (this.paths.length > 0) this.timer = setTimeout(() => this.connect(), delay);
  }

  private fail(error: Refusal) {
    // If only this tab's key has ended, another tab leads next.
    if (bearerKey.value) publish(this.paths.map((of) => ({ of, error })));
    this.reconnect(RETRY_INTERVAL_MS);
  }

  private expectData() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.fail(UNREACHABLE), SILENCE_TIMEOUT_MS);
  }

  private resumed(path: string): string {
    const id = this.ids.get(path);
    return id ? `${path}&after=${encodeURIComponent(id)}` : path;
  }

  private async connect() {
    this.connection = new AbortController();
    const { signal } = this.connection;
    const sent = new Map(this.paths.slice(0, MAX_PATHS).map((path) => [this.resumed(path), path]));
    let failure = UNREACHABLE;
    try {
      this.expectData();
      const response = await request(urlOf('/v1/stream', { query: { of: [...sent.keys()] } }), { signal });
      broadcast({ kind: 'build', build: response.headers.get('Covey-Build') });
      publish(this.paths.slice(MAX_PATHS).map((of) => ({ of, error: TOO_MANY })));
      for await (const events of serverSentEvents(response)) {
        if (signal.aborted) return;
        this.expectData();
        publish(events.map((event) => this.track(sent.get(event.of) ?? event.of, event)));
      }
    } catch (error) {
      if (error instanceof ApiError) failure = refusalOf(error);
    }
    if (signal.aborted) return;
    // The ids may be the reason: too long together, or of another version.
    if (failure.code !== UNREACHABLE.code) this.ids.clear();
    this.fail(failure);
  }

  private track(of: string, { id, data, error, end }: PathEvent): Message {
    const first = !this.ids.has(of);
    if (id) this.ids.set(of, id);
    return { of, id, data, error, end, first };
  }
}

/** Yields the events of each piece of the body. `EventSource` cannot send the key. */
async function* serverSentEvents({ body }: Response): AsyncGenerator<PathEvent[]> {
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (rest + piece.value).split('\n');
    rest = lines.pop() ?? '';
    yield lines
      .filter((line) => line.startsWith('data:'))
      .map((line) => JSON.parse(line.slice('data:'.length)));
  }
}

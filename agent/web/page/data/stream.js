// One stream for all tabs of a browser, which allows only six connections to a host. Each tab announces the paths
// that it follows. The tab that holds a Web Lock, the leader, reads all of them and broadcasts the messages.
import { UNREACHABLE, checkBuild, request, session } from './api.js';

/** The agent's limit for one stream. */
const MAX_PATHS = 32;
const RETRY_INTERVAL_MS = 1000;
const ANNOUNCE_INTERVAL_MS = 15_000;
/** The agent and the tabs send something at least every 15 s. After this time they count as gone. */
const SILENCE_TIMEOUT_MS = 40_000;
const TOO_MANY = { code: 'busy', message: 'this browser shows too many views at once', hint: 'close some windows' };

const tab = crypto.randomUUID();
let channel = null;
let deliver = null;
let paths = [];
/** By path: the id of the last item that this tab has received. A new leader continues there. */
const positions = new Map();
/** Aborted to give up the lock, or the wait for it. */
let candidacy = null;
let leader = null;

/** Calls `receiver` with lists of `{of, data, error, first}`. `first`: the items of this path begin anew. */
export function joinStream(receiver) {
  deliver = receiver;
  channel = new BroadcastChannel(`covey stream of ${session.user}`);
  channel.onmessage = ({ data }) => {
    // Late items from the previous leader would be delivered twice, since this tab has asked for them again.
    if (!(leader && data.messages)) receive(data);
  };
  setInterval(announce, ANNOUNCE_INTERVAL_MS);
  addEventListener('pagehide', () => subscribe([]));
}

/** Sets the paths that this tab follows. A tab without any does not lead, since the browser may freeze it. */
export function subscribe(wanted) {
  if (!channel || wanted.join() === paths.join()) return;
  paths = wanted;
  for (const path of positions.keys()) {
    if (!paths.includes(path)) positions.delete(path);
  }
  if (paths.length === 0) {
    candidacy.abort();
    candidacy = null;
  } else if (!candidacy) {
    candidacy = new AbortController();
    const { signal } = candidacy;
    navigator.locks.request(channel.name, { signal }, () => lead(signal)).catch(() => {});
  }
  announce();
}

function lead(signal) {
  signal.throwIfAborted();
  leader = new Leader();
  broadcast({ newLeader: true });
  return new Promise(release => {
    signal.addEventListener('abort', () => {
      leader.disconnect();
      leader = null;
      release();
    });
  });
}

const announce = () => broadcast({ tab, paths, positions });

function broadcast(message) {
  channel.postMessage(message);
  receive(message);
}

function receive(message) {
  if (message.newLeader) announce();
  if (message.paths) leader?.setPaths(message.tab, message.paths, message.positions);
  if (message.build) checkBuild(message.build);
  if (!message.messages) return;
  for (const { of, id, first } of message.messages) {
    if (id && paths.includes(of) && (first || positions.has(of))) positions.set(of, id);
  }
  deliver(message.messages);
}

class Leader {
  /** By tab: its paths, and when it announced them. */
  tabs = new Map();
  /** By path: the id of its last item. */
  ids = new Map();
  /** Of all tabs, the latest first. */
  paths = [];

  setPaths(from, wanted, received) {
    const added = wanted.filter(path => !this.tabs.get(from)?.paths.includes(path));
    this.tabs.set(from, { paths: wanted, time: performance.now() });
    for (const [other, { time }] of this.tabs) {
      if (performance.now() - time > SILENCE_TIMEOUT_MS) this.tabs.delete(other);
    }
    const all = new Set([...added, ...[...this.tabs.values()].flatMap(other => other.paths)]);
    if (added.length === 0 && all.size === this.paths.length) return;
    for (const path of added) {
      if (received.has(path) && !this.paths.includes(path)) this.ids.set(path, received.get(path));
      // A reader at another position needs the items from the beginning.
      if (received.get(path) !== this.ids.get(path)) this.ids.delete(path);
    }
    for (const path of this.ids.keys()) {
      if (!all.has(path)) this.ids.delete(path);
    }
    this.paths = [...all];
    this.reconnect(0);
  }

  disconnect() {
    clearTimeout(this.timer);
    this.connection?.abort();
  }

  reconnect(delay) {
    this.disconnect();
    if (this.paths.length > 0) this.timer = setTimeout(() => this.connect(), delay);
  }

  fail(error) {
    // If only this tab's key has ended, another tab leads next.
    if (!session.ended) broadcast({ messages: this.paths.map(of => ({ of, error })) });
    this.reconnect(RETRY_INTERVAL_MS);
  }

  expectData() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.fail(UNREACHABLE), SILENCE_TIMEOUT_MS);
  }

  async connect() {
    this.connection = new AbortController();
    const { signal } = this.connection;
    const resumed = path => (this.ids.has(path) ? `${path}&after=${encodeURIComponent(this.ids.get(path))}` : path);
    const sent = new Map(this.paths.slice(0, MAX_PATHS).map(path => [resumed(path), path]));
    const query = new URLSearchParams([...sent.keys()].map(path => ['of', path]));
    let failure = UNREACHABLE;
    try {
      this.expectData();
      const response = await request(`/v1/stream?${query}`, { signal });
      const refused = this.paths.slice(MAX_PATHS).map(of => ({ of, error: TOO_MANY }));
      broadcast({ build: response.headers.get('Covey-Build'), messages: refused });
      for await (const messages of serverSentEvents(response)) {
        if (signal.aborted) return;
        this.expectData();
        broadcast({ messages: messages.map(message => this.track(sent.get(message.of), message)) });
      }
    } catch (error) {
      if (!(error instanceof Error)) failure = error;
    }
    if (signal.aborted) return;
    // The ids may be the reason: too long together, or of another version.
    if (failure !== UNREACHABLE) this.ids.clear();
    this.fail(failure);
  }

  track(of, { id, data, error }) {
    const first = !this.ids.has(of);
    if (id) this.ids.set(of, id);
    return { of, id, data, error, first };
  }
}

/** Yields the events of each piece of the body. `EventSource` cannot send the key. */
async function* serverSentEvents(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (rest + piece.value).split('\n');
    rest = lines.pop();
    yield lines.filter(line => line.startsWith('data:')).map(line => JSON.parse(line.slice('data:'.length)));
  }
}

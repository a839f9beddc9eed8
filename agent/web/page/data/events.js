// Events: which of them matter, and which are shown as one.
import { sum } from '../lib/format.js';
import { api } from './api.js';
import { followed, polled, summary } from './store.js';

/** The agent's limit for one answer. */
export const MAX_EVENTS = 10_000;
/** Following takes a connection to each node, so larger cells are polled. */
const MAX_FOLLOWED_NODES = 50;
const POLL_INTERVAL_MS = 60_000;
/** Equal failures of this many jobs or nodes within this time are shown as one. */
const MIN_TOGETHER = 3;
const TOGETHER_MS = 5000;

/** The kinds that matter, by the state whose glyph they get. All others are steps. */
const KINDS = {
  failing: 'failed start_failed successor_failed gate_failed oom_kill volume_lost store_failed disk_full agent_failed '
    + 'placer_failed duplicate_node device_lost',
  gone: 'node_gone',
  unhealthy: 'unhealthy over_disk log_lost disk_short warning volume_degraded volume_failover',
  pending: 'evicted preempted gang_stopped update_paused schedule_paused',
  updating: 'submitted scaled restarted moved update_resumed update_promoted rolled_back drain triggered '
    + 'schedule_resumed volume_handover volume_resync',
  stopped: 'stopped deleted node_removed agent_stopped',
  info: 'labelled undrain cell_set quota_set placer device_found volume_in_sync',
  running: 'node_alive woke',
  sleeping: 'sleeping',
};
const STATES = new Map(Object.entries(KINDS).flatMap(([state, kinds]) => kinds.split(' ').map(kind => [kind, state])));

class EventList {
  /** Oldest first. */
  items = [];

  add(event) {
    this.items.splice(this.items.findLastIndex(other => other.time <= event.time) + 1, 0, event);
    if (this.items.length > MAX_EVENTS) this.items.shift();
  }
}

/** `{items, error}` with the latest events, oldest first. `filter` has the parameters of `/v1/events`. */
export function events(filter, last = 500) {
  const stream = summary().map.name.length <= MAX_FOLLOWED_NODES
    && followed(api(['events'], { ...filter, last, follow: true }), EventList);
  // A login can follow only so many streams. Its other pages poll.
  const { data, error } = stream && stream.error?.code !== 'busy'
    ? stream
    : polled(api(['events'], { ...filter, last }), POLL_INTERVAL_MS);
  return { items: data?.items ?? [], error };
}

/** Whether an event `exited` is a failure. Evictions and preemptions have events of their own. */
export function isFailure({ detail: { cause, code } }) {
  return cause === 'exited' ? code !== 0 : ![undefined, 'stopped', 'reclaimed', 'preempted'].includes(cause);
}

/** Undefined for a step. */
export function stateOf(event) {
  if (event.kind !== 'exited') return STATES.get(event.kind);
  if (isFailure(event)) return 'failing';
  return event.detail.cause === 'exited' ? 'succeeded' : undefined;
}

export const isTrouble = event => ['failing', 'gone', 'unhealthy', 'pending'].includes(stateOf(event));
export const nodeOf = event => event.about ?? event.node;

/** Leaves out steps. Of the nodes that see another one go or return, only the first counts. */
export function important(list) {
  const membership = new Map();
  return list.filter(event => {
    if (event.kind !== 'node_gone' && event.kind !== 'node_alive') return stateOf(event);
    const before = membership.get(nodeOf(event)) ?? 'node_alive';
    membership.set(nodeOf(event), event.kind);
    return event.kind !== before;
  });
}

/** Newest first. Equal events are one with `times` and `since`; of several subjects, with their number. */
export function merged(list) {
  const subject = event => (event.job ? `${event.owner}/${event.job}` : nodeOf(event));
  const equal = Map.groupBy(list.toReversed(), event => `${subject(event)} ${event.kind} ${event.text}`);
  const lines = [...equal.values()].map(group => ({
    ...group[0],
    index: group.every(event => event.index === group[0].index) ? group[0].index : null,
    times: group.length,
    since: group.at(-1).time,
  }));
  const textOf = line => (line.kind === 'node_gone' ? 'are gone' : line.text);
  const moment = line => `${Math.floor(Date.parse(line.time) / TOGETHER_MS)} ${textOf(line)}`;
  const together = Map.groupBy(lines, line => (isTrouble(line) ? moment(line) : line));
  return [...together.values()].flatMap(group => (group.length < MIN_TOGETHER
    ? group
    : { ...group[0], text: textOf(group[0]), subjects: group.length, times: sum(group, line => line.times) }));
}

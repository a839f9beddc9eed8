// Events: which of them matter, and which are shown as one.
import { type Refusal, type Schema, useFollowed, usePolled, usePolledAll, useSummaryPart } from '../api';
import { useMemo } from 'preact/hooks';
import { sum } from './format';

export type EventRecord = Schema<'EventRecord'>;

/** The agent's limit for one response. */
export const MAX_EVENTS = 10_000;
/** The history of several jobs takes a request for each. */
export const MAX_JOBS = 30;
const EVENTS_PER_JOB = 100;
/** Following takes a connection to each node, so larger cells are polled. */
const MAX_FOLLOWED_NODES = 50;
const POLL_INTERVAL_MS = 60_000;
/** Equal failures of this many jobs or nodes within this time are shown as one. */
const MIN_TOGETHER = 3;
const TOGETHER_MS = 5000;

/** The kinds that matter, by the state whose glyph they get. All others are steps. */
const KINDS = {
  failing:
    'failed start_failed successor_failed gate_failed oom_kill volume_lost store_failed disk_full ' +
    'agent_failed placer_failed duplicate_node device_lost',
  gone: 'node_gone',
  unhealthy: 'unhealthy over_disk log_lost disk_short warning volume_degraded volume_failover',
  pending: 'evicted preempted gang_stopped update_paused schedule_paused',
  updating:
    'submitted scaled restarted moved update_resumed update_promoted rolled_back drain triggered ' +
    'schedule_resumed volume_handover volume_resync',
  stopped: 'stopped deleted node_removed agent_stopped',
  info: 'labelled undrain cell_set quota_set placer device_found volume_in_sync',
  running: 'node_alive woke',
  sleeping: 'sleeping',
};
const STATES = new Map(
  Object.entries(KINDS).flatMap(([state, kinds]) => kinds.split(' ').map((kind) => [kind, state])),
);

class EventList {
  /** Oldest first. */
  items: EventRecord[] = [];

  add(event: EventRecord) {
    this.items.splice(this.items.findLastIndex((other) => other.time <= event.time) + 1, 0, event);
    if (this.items.length > MAX_EVENTS) this.items.shift();
  }
}

/** A task, a job, several jobs of one owner, or a node. Without any field: the whole cell. */
export interface Subject {
  owner?: string;
  job?: string;
  jobs?: string[];
  index?: number;
  node?: string;
}

export const fullName = (owner: string | null | undefined, job: string) => (owner ? `${owner}/${job}` : job);
export const keyOf = (event: EventRecord) => `${event.node} ${event.seq} ${event.time}`;

export interface History {
  /** Oldest first. */
  items: EventRecord[];
  isLoading: boolean;
  error?: Refusal;
}

/** The latest events of a subject. */
export function useEvents({ owner, job, jobs, index, node }: Subject, last = 500): History {
  const query = { job: job && fullName(owner, job), index, about: node, last };
  const isSmall = useSummaryPart((cell) => cell.map.name.length <= MAX_FOLLOWED_NODES);
  const stream = useFollowed('/v1/events', isSmall ? { query } : null, EventList);
  // A login can follow only so many streams. Its other pages poll.
  const polls = !isSmall || stream.error?.code === 'busy';
  const polled = usePolled('/v1/events', polls ? { query, intervalMs: POLL_INTERVAL_MS } : null);
  // The route selects at most one job. For several, the cell's events are added to the past ones of each job.
  const names = jobs?.map((name) => fullName(owner, name));
  const past = usePolledAll(
    '/v1/events',
    names?.slice(0, MAX_JOBS).map((job) => ({ query: { job, last: EVENTS_PER_JOB } })) ?? [],
    POLL_INTERVAL_MS,
  );
  const latest = polls ? polled : stream;
  const items = useMemo(() => {
    if (!names) return [...(latest.data?.items ?? [])];
    const all = [latest, ...past].flatMap(({ data }) => data?.items ?? []);
    const own = all.filter((event) => event.job && names.includes(fullName(event.owner, event.job)));
    const unique = new Map(own.map((event) => [keyOf(event), event]));
    return [...unique.values()].sort((a, b) => Date.parse(a.time) - Date.parse(b.time));
  }, [latest, names?.join(), ...past]);
  return { items, isLoading: !latest.data && !latest.error, error: latest.error };
}

/** Whether an event `exited` is a failure. Evictions and preemptions have events of their own. */
export function isFailure({ detail: { cause, code } }: EventRecord): boolean {
  if (cause === 'exited') return code !== 0;
  return typeof cause === 'string' && !['stopped', 'reclaimed', 'preempted'].includes(cause);
}

/** Undefined for a step. */
export function stateOf(event: EventRecord): string | undefined {
  if (event.kind !== 'exited') return STATES.get(event.kind);
  if (isFailure(event)) return 'failing';
  return event.detail.cause === 'exited' ? 'succeeded' : undefined;
}

export const isTrouble = (event: EventRecord) =>
  ['failing', 'gone', 'unhealthy', 'pending'].includes(stateOf(event) ?? '');
export const nodeOf = (event: EventRecord) => event.about ?? event.node;

/** Leaves out steps. Of the nodes that see another one go or return, only the first counts. */
export function important(list: EventRecord[]): EventRecord[] {
  const membership = new Map<string, string>();
  return list.filter((event) => {
    if (event.kind !== 'node_gone' && event.kind !== 'node_alive') return stateOf(event);
    const before = membership.get(nodeOf(event)) ?? 'node_alive';
    membership.set(nodeOf(event), event.kind);
    return event.kind !== before;
  });
}

/** One event, or several equal ones. */
export interface EventLine extends EventRecord {
  times?: number;
  since?: string;
  /** The number of jobs or nodes, if there are several. */
  subjects?: number;
}

/** Joins equal events. The newest comes first. */
export function merged(list: EventRecord[]): EventLine[] {
  const subject = (event: EventRecord) => (event.job ? `${event.owner}/${event.job}` : nodeOf(event));
  const equal = Map.groupBy(list.toReversed(), (event) => `${subject(event)} ${event.kind} ${event.text}`);
  const lines = [...equal.values()].map((group) => ({
    ...group[0],
    index: group.every((event) => event.index === group[0].index) ? group[0].index : null,
    times: group.length,
    since: group.at(-1)?.time,
  }));
  const textOf = (line: EventLine) => (line.kind === 'node_gone' ? 'are gone' : line.text);
  const moment = (line: EventLine) => `${Math.floor(Date.parse(line.time) / TOGETHER_MS)} ${textOf(line)}`;
  const together = Map.groupBy(lines, (line) => (isTrouble(line) ? moment(line) : line));
  return [...together.values()].flatMap((group): EventLine[] => {
    if (group.length < MIN_TOGETHER) return group;
    const times = sum(group, (line) => line.times);
    return [{ ...group[0], text: textOf(group[0]), subjects: group.length, times }];
  });
}

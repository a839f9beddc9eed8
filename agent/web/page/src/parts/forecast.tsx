// The placer's responses to "what if" and to dry runs.
import { type Schema, usePolled } from '../api';
import { grouped, plural } from '../lib/format';
import { covey } from '../lib/names';
import { type Children, Command, InfoDialog, NameLink, Placeholder, openDialog } from '../ui';
import { Glyph } from './state';

const MAX_LISTED = 12;
const WHAT_IF_INTERVAL_MS = 30_000;

/** By a task's `change`: the state whose glyph it gets, and what the task would do. */
const CHANGES: Partial<Record<string, { state: string; verb: string }>> = {
  pending: { state: 'pending', verb: 'wait' },
  blocked: { state: 'blocked', verb: 'not be able to move' },
  stop: { state: 'stopped', verb: 'stop' },
  move: { state: 'running', verb: 'move' },
  restart: { state: 'updating', verb: 'restart' },
  in_place: { state: 'updating', verb: 'change in place' },
  start: { state: 'starting', verb: 'start' },
  create: { state: 'starting', verb: 'start' },
};
const lookOf = (change: string) => CHANGES[change] ?? { state: 'info', verb: change };

type Outcome = Schema<'TaskOutcome'> & Partial<Pick<Schema<'TaskDiff'>, 'evicts'>>;
type WhatIf = Pick<Schema<'SingleWhatIf'>, 'tasks' | 'omitted' | 'loses_quorum'>;

function Effect({ state, children }: { state: string } & Children) {
  return (
    <li>
      <Glyph state={state} />
      <span>{children}</span>
    </li>
  );
}

function describe({ change, node, to, evicted_by: evictedBy, evicts = [], text }: Outcome): string {
  const details = [
    to && to !== node && ` ${node ? 'to' : 'on'} ${to}`,
    evictedBy && `, evicted by ${evictedBy}`,
    evicts.length > 0 && ` and evict ${evicts.join(', ')}`,
    text && `: ${text}`,
  ];
  return `would ${lookOf(change).verb}${details.filter(Boolean).join('')}`;
}

/** One line for the tasks of a job that would do the same. */
function groupEffect([task, ...others]: Outcome[]) {
  return (
    <Effect state={lookOf(task.change).state}>
      <NameLink of={task} /> {others.length > 0 && `and ${grouped(others.length)} more `}
      <span class="soft">{describe(task)}</span>
    </Effect>
  );
}

/** The changed tasks of a document of `covey diff`, in the form of `covey report whatif`. */
function whatIfOf({ jobs }: Schema<'Diff'>): WhatIf {
  const waits = (task: Schema<'TaskDiff'>) => ['create', 'move'].includes(task.change) && !task.to;
  const tasks = jobs
    .flatMap(({ owner, job, tasks }) => tasks.map((task) => ({ owner, job, evicted_by: null, ...task })))
    .filter((task) => task.change !== 'none')
    .sort((a, b) => Number(waits(b)) - Number(waits(a)) || b.evicts.length - a.evicts.length)
    .map((task) => (waits(task) ? { ...task, change: 'pending' } : task));
  return { tasks, omitted: 0, loses_quorum: false };
}

/** A document of `covey diff` or `covey report whatif`. */
export function Forecast({ answer }: { answer: Schema<'Diff'> | WhatIf }) {
  const { tasks, omitted, loses_quorum: losesQuorum } = 'jobs' in answer ? whatIfOf(answer) : answer;
  const counts = [...Map.groupBy(tasks, (task) => task.change)].map(
    ([change, group]) => `${plural(group.length, 'task')} would ${lookOf(change).verb}`,
  );
  if (omitted > 0) counts.push(`${grouped(omitted)} more would be affected`);
  const groups = [...Map.groupBy(tasks, (task) => `${task.owner}/${task.job} ${describe(task)}`).values()];
  const unlisted = groups.slice(MAX_LISTED).flat().length;
  return (
    <div>
      <p class="note">{counts.join(', ') || 'No task would change'}.</p>
      <ul class="effects">
        {losesQuorum && (
          <Effect state="broken">The cell would lose its majority of voters, and place nothing.</Effect>
        )}
        {groups.slice(0, MAX_LISTED).map(groupEffect)}
        {unlisted > 0 && <Effect state="info">and {grouped(unlisted)} more</Effect>}
      </ul>
    </div>
  );
}

/** What a failure of `nodes` would do: a name, or `LABEL=VALUE`. */
export function IfItFailed({ nodes }: { nodes: string }) {
  const { data, error } = usePolled('/v1/whatif/crash', {
    query: { nodes: [nodes] },
    intervalMs: WHAT_IF_INTERVAL_MS,
  });
  return (
    <>
      {data ? <Forecast answer={data} /> : <Placeholder error={error} rows={3} />}
      <Command text={covey('report', 'whatif', 'crash', nodes)} />
    </>
  );
}

export function showWhatIf(nodes: string) {
  openDialog(
    <InfoDialog title={`If ${nodes.replace('=', ' ')} failed now`}>
      <IfItFailed nodes={nodes} />
    </InfoDialog>,
  );
}

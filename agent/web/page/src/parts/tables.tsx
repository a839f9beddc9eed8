// The tables of jobs, tasks and nodes.
import { type ComponentChildren, Fragment } from 'preact';
import type { Schema } from '../api';
import { link, useAddress } from '../lib/address';
import { RESOURCES, ago, grouped, plural, shortAmount, sum } from '../lib/format';
import { byName, nameOf } from '../lib/names';
import { memo } from '../lib/observable';
import { AddressLink, type Children, NameLink, NodeLink, Note, Section, classes, useSteady } from '../ui';
import {
  Glyph,
  NodeGauge,
  Strip,
  UsageGauge,
  hasEnded,
  isScheduled,
  jobLook,
  nodeState,
  scheduleOf,
  toneOf,
} from './state';

type Job = Schema<'JobLine'>;
type Task = Schema<'Task'>;
type Node = Schema<'Node'>;

/** More restarts than this are marked. */
const USUAL_RESTARTS = 2;

const usageHeads = () => RESOURCES.map(({ title }) => <th class="opt">{title}</th>);

/** `usage` is null for what holds no resources. */
function usageCells(usage: Job['usage'] | Task['usage'] | null, tasks?: Task[]) {
  return RESOURCES.map((resource) => (
    <td class="opt usage-cell">
      {usage ? <UsageGauge resource={resource} usage={usage} tasks={tasks} /> : <span class="faint">–</span>}
    </td>
  ));
}

const restartCell = (restarts: number) => (
  <td class={classes('num opt2', restarts > USUAL_RESTARTS ? 'wait' : 'faint')}>{restarts}</td>
);

function readyCount(job: Job) {
  if (hasEnded(job.state) || job.state === 'finished' || isScheduled(job)) return '–';
  return (
    <>
      {grouped(job.ready)}
      <span class="faint">/{grouped(job.count)}</span>
    </>
  );
}

interface JobRowProps {
  job: Job;
  /** Indents the name. */
  depth: number;
  detailed: boolean;
  beside?: ComponentChildren;
}

const JobRow = memo(({ job, depth, detailed, beside }: JobRowProps) => (
  <tr data-row class={classes(hasEnded(job.state) && 'old')}>
    <td class={`name depth${depth}`}>
      <Glyph state={jobLook(job)} />
      <NameLink of={job} /> {beside}
    </td>
    <td class={job.state === 'running' ? 'soft' : toneOf(jobLook(job))} title={job.reason ?? undefined}>
      {job.state}
    </td>
    <td class="opt">
      <Strip counts={job.conditions} />
    </td>
    <td class="num">{readyCount(job)}</td>
    {usageCells(job.limit.memory_bytes > 0 ? job.usage : null)}
    {detailed && <td class="why opt2">{job.urls.length > 0 && <AddressLink address={job.urls[0]} />}</td>}
    {detailed && restartCell(job.restarts)}
    <td class="soft opt2">{job.band}</td>
    <td class="num soft opt2">v{job.version}</td>
    <td class="num faint">{ago(job.changed)}</td>
  </tr>
));

/** A job, and below it its runs. Runs that have ended without a problem are folded away. */
function JobWithRuns({ runs, ...row }: JobRowProps & { runs: Job[] }) {
  const name = nameOf(row.job);
  const isOpen = useAddress().query.runs === name;
  const notable = runs.filter((run) => run.troubled || !hasEnded(run.state));
  const toggle = notable.length < runs.length && (
    <a class="quiet" aria-expanded={isOpen} href={link.with({ runs: isOpen ? null : name })}>
      {plural(runs.length - notable.length, 'past run')}
    </a>
  );
  return (
    <>
      <JobRow {...row} beside={toggle} />
      {byName(isOpen ? runs : notable)
        .reverse()
        .map((run) => (
          <JobRow key={run.name} {...row} job={run} depth={row.depth + 1} />
        ))}
    </>
  );
}

function StackRow({ owner, name, columns }: { owner: string; name: string; columns: number }) {
  return (
    <tr class="group" data-row>
      <th colSpan={columns} scope="rowgroup">
        <a href={link.stack({ owner, name })}>
          <b class="mono">{nameOf({ owner, name })}</b> stack
        </a>
      </th>
    </tr>
  );
}

/**
 * A stack or a schedule takes the place of its first job, so the worst still come first. `detailed` adds the
 * columns that need the whole width of the window.
 */
export function JobTable({ jobs, detailed = false }: { jobs: Job[]; detailed?: boolean }) {
  const listed = new Map(jobs.map((job) => [nameOf(job), job]));
  const parentOf = (job: Job) =>
    listed.get(nameOf({ owner: job.owner, name: scheduleOf(job) ?? job.name })) ?? job;
  const families = Map.groupBy(useSteady(jobs, nameOf), parentOf);
  const groups = Map.groupBy(families.keys(), (job) =>
    job.stack ? `stack ${job.owner}/${job.stack}` : nameOf(job),
  );
  return (
    <table class="jobs">
      <thead>
        <tr>
          <th>Job</th>
          <th>State</th>
          <th class="opt">Tasks</th>
          <th class="num">Ready</th>
          {usageHeads()}
          {detailed && <th class="opt2">Address</th>}
          {detailed && <th class="num opt2">Restarts</th>}
          <th class="opt2">Band</th>
          <th class="num opt2">Version</th>
          <th class="num">Changed</th>
        </tr>
      </thead>
      <tbody>
        {[...groups].map(([key, members]) => {
          const [{ owner, stack }] = members;
          return (
            <Fragment key={key}>
              {stack && <StackRow owner={owner} name={stack} columns={detailed ? 11 : 9} />}
              {members.map((job) => (
                <JobWithRuns
                  key={job.name}
                  job={job}
                  runs={families.get(job)?.filter((run) => run !== job) ?? []}
                  depth={stack ? 1 : 0}
                  detailed={detailed}
                />
              ))}
            </Fragment>
          );
        })}
      </tbody>
    </table>
  );
}

const TaskRow = memo(({ task, withNode }: { task: Task; withNode: boolean }) => {
  const { condition, reason } = task;
  const isActive = ['starting', 'running', 'stopping'].includes(task.state);
  return (
    <tr data-row class={classes(hasEnded(condition) && 'old')}>
      <td class="name">
        <Glyph state={condition} />
        <NameLink of={task} />
      </td>
      <td class="why" title={reason ?? undefined}>
        <span class={classes(condition !== 'running' && toneOf(condition))}>{condition}</span>
        {reason && ` · ${reason}`}
      </td>
      {withNode && (
        <td>
          <NodeLink name={task.node} />
        </td>
      )}
      {usageCells(isActive ? task.usage : null, [task])}
      {restartCell(task.restarts)}
      <td class="num soft opt2">v{task.version}</td>
      <td class="num faint">{ago(task.since)}</td>
    </tr>
  );
});

export function TaskTable({ tasks, withNode = true }: { tasks: Task[]; withNode?: boolean }) {
  const ordered = useSteady(tasks, nameOf);
  return (
    <table class="tasks">
      <thead>
        <tr>
          <th>Task</th>
          <th>State</th>
          {withNode && <th>Node</th>}
          {usageHeads()}
          <th class="num opt2">Restarts</th>
          <th class="num opt2">Version</th>
          <th class="num">Since</th>
        </tr>
      </thead>
      <tbody>
        {ordered.map((task) => (
          <TaskRow key={nameOf(task)} task={task} withNode={withNode} />
        ))}
      </tbody>
    </table>
  );
}

/** Says that a list is cut. */
export function CutNote({ shown, total }: { shown: number; total: number }) {
  if (shown >= total) return null;
  return (
    <Note>
      The first {shown} of {grouped(total)}, worst first. Search finds the others.
    </Note>
  );
}

/** The tasks of a job or of a node. */
export function TaskSection({ of }: { of: Schema<'JobOverview'> | Schema<'NodeOverview'> }) {
  const { tasks, conditions } = of;
  const total = sum(Object.values(conditions));
  const beside = (
    <>
      <Strip counts={conditions} />
      <span class="soft">
        {grouped(conditions.running ?? 0)} of {grouped(total)} ready
      </span>
    </>
  );
  return (
    <Section heading="Tasks" beside={beside}>
      {tasks.length > 0 ? <TaskTable tasks={tasks} withNode={!('node' in of)} /> : <Note>None.</Note>}
      <CutNote shown={tasks.length} total={total} />
    </Section>
  );
}

function NodeRow({ node, children }: { node: Node } & Children) {
  return (
    <tr data-row class={classes(node.state !== 'alive' && 'past')}>
      <td class="name">
        <Glyph state={nodeState(node)} />
        <NodeLink name={node.name} />
      </td>
      {children}
      <td class="num soft">{node.tasks}</td>
    </tr>
  );
}

/** Nodes with their CPU, memory and number of tasks, for a narrow column. */
export function ShortNodeTable({ nodes }: { nodes: Node[] }) {
  return (
    <table class="nodes">
      <tbody>
        {byName(nodes).map((node) => (
          <NodeRow key={node.name} node={node}>
            {RESOURCES.map((resource) => (
              <td>
                <NodeGauge resource={resource} node={node} />
              </td>
            ))}
          </NodeRow>
        ))}
      </tbody>
    </table>
  );
}

export const rolesOf = (node: Node) => (['placer', 'voter', 'worker'] as const).filter((role) => node[role]);
export const placeOf = ({ labels }: Node) =>
  ['zone', 'rack'].filter((key) => labels[key]).map((key) => `${key} ${labels[key]}`);

/** How a node is connected, and its round trip to the placer. A cell on a LAN has no `paths`. */
function pathOf({ paths }: Node): string[] {
  if (!paths) return [];
  const kind = paths.relayed.length > 0 ? 'relayed' : 'direct';
  return paths.rtt_us === null ? [kind] : [kind, `${Math.ceil(paths.rtt_us / 1000)} ms`];
}

export function NodeTable({ nodes }: { nodes: Node[] }) {
  const ordered = useSteady(nodes, (node) => node.name);
  const free = (node: Node, key: string) =>
    node.state === 'alive' ? (node.available.non_prod[key] ?? 0) : null;
  return (
    <table>
      <thead>
        <tr>
          <th>Node</th>
          <th>State</th>
          <th>Where</th>
          {RESOURCES.map(({ title }) => (
            <>
              <th class="opt">{title}</th>
              <th class="num opt2">Free</th>
            </>
          ))}
          <th class="num opt2">covey</th>
          <th class="num">Tasks</th>
        </tr>
      </thead>
      <tbody>
        {ordered.map((node) => (
          <NodeRow key={node.name} node={node}>
            <td class="soft">{[nodeState(node), ...rolesOf(node)].join(', ')}</td>
            <td class="soft">{[...placeOf(node), ...pathOf(node)].join(', ')}</td>
            {RESOURCES.map((resource) => (
              <>
                <td class="opt usage-cell">
                  <NodeGauge resource={resource} node={node} />
                </td>
                <td class="num soft opt2">{shortAmount(resource, free(node, resource.key))}</td>
              </>
            ))}
            <td class="num soft opt2">{node.version}</td>
          </NodeRow>
        ))}
      </tbody>
    </table>
  );
}

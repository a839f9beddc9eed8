// What is wrong, why, and what helps.
import { Fixes } from '../actions/fixes';
import { type Lead, eventsOf, logOf, view } from '../actions/leads';
import { type Schema, usePolled } from '../api';
import { link } from '../lib/address';
import { MEMORY, ago, amountText, printable, sentence } from '../lib/format';
import { nameOf } from '../lib/names';
import { useSteady } from '../ui';
import { Glyph } from './state';

type Problem = Schema<'Problem'>;

const WHY_INTERVAL_MS = 20_000;
const GROWTH_INTERVAL_MS = 30_000;
const MIN_GROWTH_STEPS = 6;
const MAX_GROWTH_STEPS = 30;
const MIN_GROWTH_BYTES = 2 ** 19;
const AT_RISK = ['unhealthy', 'restarting', 'nodes_suspect', 'finding'];
/** For these kinds the task's log says more than the job's view. */
const SEE_LOG = ['failing', 'failed', 'restarting', 'unhealthy'];

function keyOf({ kind, owner, subject, job, cause }: Problem): string {
  return [kind, owner, subject, (!job || kind === 'update_failed') && cause.replace(/\d+/g, '')].join();
}

function addressOf({ owner, job, index, kind, nodes, node_count }: Problem): string {
  if (!owner || !job) return node_count === 1 ? link.node(nodes[0]) : link.page('nodes');
  return index != null && SEE_LOG.includes(kind)
    ? link.task({ owner, job, index })
    : link.job({ owner, job });
}

/** Where a problem leads if none of its fixes does. */
function fallbacksOf(problem: Problem): (Lead | null)[] {
  const { owner, job, index, kind, node_count } = problem;
  if (!owner || !job)
    return [node_count === 1 ? view('Show the node', addressOf(problem)) : null, { to: 'doctor' }];
  const target = { owner, name: job, index: index ?? undefined };
  return [
    SEE_LOG.includes(kind) ? logOf(target) : null,
    view('Show the job', link.job(target)),
    eventsOf(target),
  ];
}

/** How fast the task's memory grows, if it does so steadily. That tells a leak from a peak. */
function MemoryGrowth({ problem: { owner, job, index } }: { problem: Problem }) {
  const { data } = usePolled('/v1/series', {
    query: { span: 'hour', job: `${owner}/${job}`, index: index ?? undefined },
    intervalMs: GROWTH_INTERVAL_MS,
  });
  if (!data) return null;
  const usage = data.memory_bytes.usage.filter((value) => value !== null).slice(-MAX_GROWTH_STEPS);
  const changes = usage.slice(1).map((value, i) => value - usage[i]);
  changes.sort((a, b) => a - b);
  // It must rise in three of four steps. The median ignores the restarts.
  if (changes.length < MIN_GROWTH_STEPS || changes[Math.floor(changes.length / 4)] <= 0) return null;
  const perMinute = (60_000 * changes[Math.floor(changes.length / 2)]) / data.step_ms;
  return perMinute < MIN_GROWTH_BYTES ? null : (
    <>Its memory grows by {amountText(MEMORY, perMinute)} a minute.</>
  );
}

function Row({ problem, maxFixes }: { problem: Problem; maxFixes: number }) {
  const { severity, kind, owner, job, last_line: lastLine } = problem;
  return (
    <li data-row>
      <Glyph state={severity === 'waiting' && AT_RISK.includes(kind) ? 'unhealthy' : severity} />
      <a class="mono" href={addressOf(problem)}>
        {owner && job ? nameOf({ owner, job }) : problem.subject}
      </a>
      <div class="cause">
        {sentence(problem.cause)} {kind === 'restarting' && <MemoryGrowth problem={problem} />}
        {lastLine && (
          <code class="said" title="The last line of its output">
            {printable(lastLine)}
          </code>
        )}
      </div>
      <Fixes fixes={problem.fixes} max={maxFixes} fallbacks={fallbacksOf(problem)} />
      <span class="faint">{problem.since && ago(problem.since)}</span>
    </li>
  );
}

interface ProblemsProps {
  problems: Problem[];
  /** For each problem. */
  maxFixes?: number;
  label?: string;
}

export function Problems({ problems, maxFixes = 3, label = 'Problems' }: ProblemsProps) {
  const ordered = useSteady(problems, keyOf);
  if (problems.length === 0) return null;
  return (
    <ol class="problems" aria-label={label}>
      {ordered.map((problem) => (
        <Row key={keyOf(problem)} problem={problem} maxFixes={maxFixes} />
      ))}
    </ol>
  );
}

type Task = { owner: string; job: string; index: number };

/** What `covey why` says about a task without a node, if anything. */
export function useObstacles(task?: Task): Schema<'SingleWhy'> | undefined {
  const { data } = usePolled(
    '/v1/jobs/{owner}/{name}/tasks/{index}/why',
    task
      ? { path: { owner: task.owner, name: task.job, index: task.index }, intervalMs: WHY_INTERVAL_MS }
      : null,
  );
  return data?.obstacles.length ? data : undefined;
}

/** All obstacles of a pending task, and the fixes that the placer has found. */
export function Obstacles({ task }: { task: Task }) {
  const why = useObstacles(task);
  if (!why) return null;
  return (
    <section class="reason">
      <h2>Why {nameOf(why)} has no node</h2>
      {why.obstacles.map(({ text, place }) => (
        <p key={text}>{sentence(place ? `${text}; see ${place}` : text)}</p>
      ))}
      <Fixes fixes={why.fixes} fallbacks={[view('Show the nodes', link.page('nodes'))]} />
    </section>
  );
}

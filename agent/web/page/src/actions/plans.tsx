// For each change: the requests that preview it, and the one that applies it.
import type { ComponentChildren } from 'preact';
import { ApiError, type Schema, get, post, preview } from '../api';
import { ago, plural } from '../lib/format';
import { type Target, nameOf } from '../lib/names';
import { isOpen } from '../parts/state';
import { Facts } from '../ui';
import { type Setting, patchOf } from './settings';

type Job = Schema<'JobOverview'>;

/** A change that has been previewed. */
export interface Plan {
  /** What the dry run does not show. */
  effect?: ComponentChildren;
  details?: ComponentChildren;
  forecast?: Schema<'Diff'> | Schema<'SingleWhatIf'>;
  apply(): Promise<{ changed: boolean }>;
}

const pathOf = ({ owner, name }: Target) => ({ owner, name });
const overview = (job: Target) => get('/v1/summary/jobs/{owner}/{name}', { path: pathOf(job) });

function affected(job: Job, { index }: Target): string {
  if (job.schedule) return 'The schedule and its runs';
  const some =
    index === undefined ? plural(job.count, job.kind === 'alloc' ? 'alloc' : 'task') : `Task ${index}`;
  return job.kind === 'alloc' ? `${some}, with the tasks inside,` : some;
}

const restOfUpdate = ({ update }: Job) =>
  update && isOpen(update) && 'This includes the rest of the open update.';

export async function scale(target: Target, count: number): Promise<Plan> {
  const job = await overview(target);
  // If somebody changes the job after this preview, `read` makes the agent refuse the request.
  const request = { path: pathOf(target), body: { count, read: job.read } };
  return {
    effect: job.scaling
      ? 'This pins the count. The job keeps its range, but stops following its load.'
      : restOfUpdate(job),
    forecast: await preview('/v1/jobs/{owner}/{name}/scale', request),
    apply: () => post('/v1/jobs/{owner}/{name}/scale', request),
  };
}

export async function autoscale(target: Target): Promise<Plan> {
  const { read } = await overview(target);
  return {
    effect: 'The count will follow the load again.',
    apply: () => post('/v1/jobs/{owner}/{name}/autoscale', { path: pathOf(target), body: { read } }),
  };
}

export async function set(target: Target, settings: Setting[], again: boolean): Promise<Plan> {
  const path = pathOf(target);
  const { document, read, update, stack } = await get('/v1/jobs/{owner}/{name}', { path });
  const request = { path, body: { patch: patchOf(document, settings), read, again } };
  const forecast = await preview('/v1/jobs/{owner}/{name}/set', request);
  const effects = [
    update && isOpen(update) && 'This includes the rest of the open update.',
    stack &&
      `The files of the stack ${stack} stay as they are. Change them too, or covey up asks whether to undo this.`,
  ];
  return {
    effect: effects.filter(Boolean).join(' '),
    details: <code class="diff">{forecast.jobs[0]?.changed}</code>,
    forecast,
    apply: () => post('/v1/jobs/{owner}/{name}/set', request),
  };
}

export async function restartOrStop(verb: 'restart' | 'stop', target: Target): Promise<Plan> {
  const outcome = verb === 'stop' ? 'end, and stay stopped' : "start again, within the job's max_unavailable";
  const effect = `${affected(await overview(target), target)} will ${outcome}.`;
  const path = pathOf(target);
  if (target.index === undefined) {
    const route = `/v1/jobs/{owner}/{name}/${verb}` as const;
    return { effect, forecast: await preview(route, { path }), apply: () => post(route, { path }) };
  }
  const route = `/v1/jobs/{owner}/{name}/tasks/{index}/${verb}` as const;
  const request = { path: { ...path, index: target.index } };
  return { effect, forecast: await preview(route, request), apply: () => post(route, request) };
}

export async function restartFailed(target: Target): Promise<Plan> {
  const path = pathOf(target);
  const job = await get('/v1/jobs/{owner}/{name}', { path });
  // Nothing runs any more, and a restart skips the tasks that have succeeded.
  if (job.state === 'failed')
    return { ...(await restartOrStop('restart', target)), effect: 'The failed tasks will run again.' };
  const failed = job.tasks.filter((task) => task.state === 'failed' && !task.stopped);
  return {
    effect: `${plural(failed.length, 'failed task')} will run again. The others are left alone.`,
    async apply() {
      for (const { index } of failed)
        await post('/v1/jobs/{owner}/{name}/tasks/{index}/restart', { path: { ...path, index } });
      return { changed: failed.length > 0 };
    },
  };
}

export async function start(target: Target): Promise<Plan> {
  const { index } = target;
  const path = pathOf(target);
  return {
    effect: `${affected(await overview(target), target)} will start again.`,
    apply: () =>
      index === undefined
        ? post('/v1/jobs/{owner}/{name}/start', { path })
        : post('/v1/jobs/{owner}/{name}/tasks/{index}/start', { path: { ...path, index } }),
  };
}

const CONTROL_EFFECTS = {
  trigger: () => 'One more run starts now. The schedule stays as it is.',
  pause: ({ schedule }: Job) =>
    `The ${schedule ? 'schedule starts no run' : 'update changes no further task'} until somebody resumes it.`,
  resume: ({ schedule }: Job) =>
    schedule ? 'The schedule continues with its next time.' : 'The update continues with its present stage.',
  promote: ({ update, count }: Job) =>
    update &&
    'The present stage counts as complete, and the next one begins. ' +
      `${plural(count - update.released, 'task')} still to go from v${update.from} to v${update.to}.`,
  abort: ({ update }: Job) =>
    update && `${plural(update.released, 'task')} will roll back to v${update.from}.`,
};

export type Control = keyof typeof CONTROL_EFFECTS;

/** Controls a job's update or schedule. */
export async function control(verb: Control, target: Target): Promise<Plan> {
  const route = `/v1/jobs/{owner}/{name}/${verb}` as const;
  const request = { path: pathOf(target) };
  return {
    effect: CONTROL_EFFECTS[verb](await overview(target)),
    forecast: await preview(route, request),
    apply: () => post(route, request),
  };
}

export async function rollBackJob(target: Target, to?: number): Promise<Plan> {
  const job = await overview(target);
  const request = { path: pathOf(target), body: { to } };
  const isAbort = job.update?.verbs.includes('abort') && to === undefined;
  const version = to === undefined ? 'the last version that ran before' : `v${to}`;
  return {
    effect: isAbort
      ? CONTROL_EFFECTS.abort(job)
      : `All tasks go from v${job.version} back to ${version}, without stages. ` +
        `The newest version changed: ${job.versions[0]?.changed || 'nothing'}.`,
    forecast: await preview('/v1/jobs/{owner}/{name}/rollback', request),
    apply: () => post('/v1/jobs/{owner}/{name}/rollback', request),
  };
}

export async function rollBackStack(target: Target, release?: number): Promise<Plan> {
  const path = pathOf(target);
  const { items } = await get('/v1/stacks/{owner}/{name}/releases', { path });
  const wanted = items.find((item) => item.release === release);
  if (release !== undefined && !wanted) {
    const message = `the stack ${nameOf(target)} has no release ${release}`;
    throw new ApiError({ code: 'not_found', message, hint: null });
  }
  const goal = wanted
    ? `release ${wanted.release}.`
    : 'its previous release. A service with a volume keeps its image.';
  return {
    effect: `The whole stack ${nameOf(target)} returns to ${goal} Steps such as migrations are not undone.`,
    details: wanted && (
      <Facts
        list={[
          ['release', wanted.message || wanted.summary],
          ['made', [ago(wanted.time), ' ago', wanted.by && ` by ${wanted.by}`]],
          ['state', wanted.state.replace('_', ' ')],
        ]}
      />
    ),
    async apply() {
      const { jobs } = await post('/v1/stacks/{owner}/{name}/rollback', { path, body: { release } });
      return { changed: jobs.some((job) => job.changed) };
    },
  };
}

export async function drain(node: string, deadlineMs?: number): Promise<Plan> {
  const request = { path: { node }, body: { deadline_ms: deadlineMs } };
  return {
    effect: deadlineMs !== undefined && 'The tasks that have not moved by the deadline will be stopped.',
    forecast: await preview('/v1/nodes/{node}/drain', request),
    apply: () => post('/v1/nodes/{node}/drain', request),
  };
}

export async function undrain(node: string): Promise<Plan> {
  const request = { path: { node } };
  return {
    effect: `${node} takes new tasks again. Tasks may move to it to restore their spread.`,
    forecast: await preview('/v1/nodes/{node}/undrain', request),
    apply: () => post('/v1/nodes/{node}/undrain', request),
  };
}

export async function label(node: string, labels: Record<string, string | null>): Promise<Plan> {
  const request = { path: { node }, body: { labels } };
  return {
    effect: `Waiting tasks can start on ${node} if its labels then suit them.`,
    forecast: await preview('/v1/nodes/{node}/labels', request),
    apply: () => post('/v1/nodes/{node}/labels', request),
  };
}

export async function pruneNode(node: string): Promise<Plan> {
  return {
    effect: `The orphaned containers on the host of ${node} will be stopped. They belong to no task of the cell.`,
    apply: () => post('/v1/nodes/{node}/prune', { path: { node } }),
  };
}

export async function pruneImages(): Promise<Plan> {
  return {
    effect:
      'All nodes will delete their unused images. Images that were built or loaded from a file are kept.',
    apply: () => post('/v1/images/prune'),
  };
}

export async function thaw(): Promise<Plan> {
  return {
    effect: 'The freeze ends for all jobs. Updates and schedules continue, and tasks can be moved again.',
    apply: () => post('/v1/cell/thaw'),
  };
}

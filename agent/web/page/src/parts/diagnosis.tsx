// Why a job's tasks fail, as `covey why JOB` prints it: the cause, the end of the log, and what helps.
import { Fixes } from '../actions/fixes';
import { type Lead, eventsOf, logOf, view } from '../actions/leads';
import { type Schema, mayChange, mayRead, useLive, usePolled } from '../api';
import { link } from '../lib/address';
import { plural, sentence } from '../lib/format';
import { nameOf } from '../lib/names';
import { LogExcerpt } from './log';

type Job = Schema<'JobOverview'>;
type Found = Schema<'Diagnosis'>;

const DIAGNOSIS_INTERVAL_MS = 10_000;
const SUSPECT_CONDITIONS = ['failing', 'failed', 'unhealthy', 'starting'];
const KINDS_WITHOUT_LOG = ['missing_program', 'failed_pull', 'missing_secret'];
const KINDS_WITH_EXIT = ['crash', 'out_of_memory'];

/** A diagnosis is expensive for the cell, so none is requested for a job that works. */
export function useDiagnoses(job?: Job): Found[] {
  const isSuspect = job?.troubled || SUSPECT_CONDITIONS.some((condition) => job?.conditions[condition]);
  const { data } = usePolled(
    '/v1/jobs/{owner}/{name}/why',
    job && isSuspect && !job.schedule && mayRead(job.owner)
      ? {
          path: { owner: job.owner, name: job.name },
          intervalMs: DIAGNOSIS_INTERVAL_MS,
          revision: `${job.version} ${job.state}`,
        }
      : null,
  );
  return data?.diagnoses ?? [];
}

/** Whether a row of the list of problems would only repeat a diagnosis. */
export function isDiagnosed({ kind, index }: Schema<'Problem'>, diagnoses: Found[]): boolean {
  if (index === null || !['failing', 'failed', 'unhealthy'].includes(kind)) return false;
  return diagnoses.some(({ stage, indexes }) => stage !== 'rolled_back' && indexes.includes(index));
}

function heading(job: Job, { stage, version, indexes }: Found): string {
  const name = nameOf(job);
  if (stage === 'rolled_back') return `Why v${version} of ${name} was rolled back`;
  if (stage === 'updating') return `Why the update of ${name} to v${version} fails`;
  if (indexes.length === 1) return `Why ${name}/${indexes[0]} does not work`;
  return `Why ${plural(indexes.length, 'task')} of ${name} do not work`;
}

function editorOf({ owner, name, stack }: Job): Lead | null {
  if (!mayChange(owner) || name.includes('.')) return null;
  if (stack) return view('Edit the stack', link.stack({ owner, name: stack }, 'compose'));
  return view('Edit the job', link.edit('job', owner, name));
}

function Reason({ job, found, index }: { job: Job; found: Found; index: number }) {
  const runsAgain = job.tasks.some((task) => task.index === index && task.state === 'running');
  const previous = found.stage === 'rolled_back' || (runsAgain && KINDS_WITH_EXIT.includes(found.kind));
  const task = { owner: job.owner, name: job.name, index };
  const log = KINDS_WITHOUT_LOG.includes(found.kind) ? null : logOf(task, previous);
  return (
    <div class="reason">
      <h2>{heading(job, found)}</h2>
      <p>{sentence(found.cause)}</p>
      {log && <LogExcerpt task={{ owner: job.owner, job: job.name, index }} previous={previous} />}
      <Fixes fixes={found.fixes} fallbacks={[editorOf(job), log, eventsOf(task)]} extra={log} />
    </div>
  );
}

/** The diagnoses of a job, or with `index` those of one task. Nothing is shown for a job that works. */
export function Diagnosis({ owner, job: name, index }: { owner: string; job: string; index?: number }) {
  const { data: job } = useLive('/v1/summary/jobs/{owner}/{name}', { path: { owner, name } });
  const diagnoses = useDiagnoses(job).filter(({ indexes }) => index === undefined || indexes.includes(index));
  if (!job || diagnoses.length === 0) return null;
  return (
    <section aria-label={`Diagnosis of ${nameOf(job)}`}>
      {diagnoses.map((found, i) => (
        <Reason key={i} job={job} found={found} index={index ?? found.indexes[0] ?? 0} />
      ))}
    </section>
  );
}

// Why a job's tasks fail, as `covey why JOB` prints it: the cause, the end of the log, and the commands that help.
import { api } from '../data/api.js';
import { mayRead, nameOf } from '../data/commands.js';
import { polled } from '../data/store.js';
import { plural, printable, sentence, withCode } from '../lib/format.js';
import { html } from '../lib/html.js';
import { command } from './layout.js';

const DIAGNOSIS_INTERVAL_MS = 10_000;
const LAST_LINES = 5;
const MAX_EXCERPT_LENGTH = 2000;
const SUSPECT_CONDITIONS = ['failing', 'failed', 'unhealthy', 'starting'];
const KINDS_WITHOUT_LOG = ['missing_program', 'failed_pull'];
const KINDS_WITH_EXIT = ['crash', 'out_of_memory'];

/** A diagnosis is expensive for the cell, so none is requested for a job that works. */
export function diagnosesOf(job) {
  const suspects = SUSPECT_CONDITIONS.filter(condition => job.conditions[condition]);
  if ((!job.troubled && suspects.length === 0) || job.schedule || !mayRead(job.owner)) return [];
  const revision = `${job.version} ${job.state}`;
  return polled(api(['jobs', job.owner, job.name, 'why']), DIAGNOSIS_INTERVAL_MS, revision).data?.diagnoses ?? [];
}

/** Whether a row of the list of problems would only repeat a diagnosis. */
export function isDiagnosed(problem, diagnoses) {
  return ['failing', 'failed', 'unhealthy'].includes(problem.kind)
    && diagnoses.some(({ stage, indexes }) => stage !== 'rolled_back' && indexes.includes(problem.index));
}

function lastLines(job, { kind, stage, indexes: [index] }) {
  if (index === undefined || KINDS_WITHOUT_LOG.includes(kind)) return null;
  const runsAgain = job.tasks.some(task => task.index === index && task.state === 'running');
  const previous = stage === 'rolled_back' || (runsAgain && KINDS_WITH_EXIT.includes(kind));
  const path = api(['jobs', job.owner, job.name, 'tasks', index, 'logs'], { tail: LAST_LINES, previous });
  const text = polled(path, DIAGNOSIS_INTERVAL_MS).data?.items.map(piece => piece.text).join('');
  return text && html`<pre class="excerpt" title="The last lines of the log of task ${index}"
    >${printable(text).trimEnd().slice(-MAX_EXCERPT_LENGTH)}</pre>`;
}

function heading(job, { stage, version, indexes }) {
  if (stage === 'rolled_back') return `Why v${version} was rolled back`;
  if (stage === 'updating') return `Why the update to v${version} fails`;
  if (indexes.length === 1) return `Why ${nameOf({ ...job, index: indexes[0] })} does not work`;
  return `Why ${plural(indexes.length, 'task')} do not work`;
}

export function diagnosisSection(job, diagnoses) {
  const item = diagnosis => html`<div class="reason">
    <h2>${heading(job, diagnosis)}</h2><p>${sentence(diagnosis.cause)}</p>${lastLines(job, diagnosis)}
    ${diagnosis.fixes.map(fix => html`<div class="fix">
      ${fix.command && command(fix.command, fix.text)}<span>${withCode(fix.text)}</span></div>`)}</div>`;
  return diagnoses.length > 0 && html`<section data-key="diagnosis" aria-label="Diagnosis">${diagnoses.map(item)}</section>`;
}

// One job: its problems, its update, its tasks, logs, definition and history. Of a deleted job the history remains.
import { jobOverviewPath } from '../data/api.js';
import { covey, nameOf } from '../data/commands.js';
import { events } from '../data/events.js';
import { live } from '../data/store.js';
import { ago, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { eventSection } from '../parts/events.js';
import { editLinks } from '../parts/edit.js';
import { usageSection } from '../parts/history.js';
import { button, columns, errorText, note, placeholder, section, tags, title } from '../parts/layout.js';
import { definitionSection, jobFacts } from '../parts/definition.js';
import { diagnosesOf, diagnosisSection, isDiagnosed } from '../parts/diagnosis.js';
import { jobLogSection } from '../parts/log.js';
import { alertSection, metricSection, trafficSection } from '../parts/monitoring.js';
import { obstacles, problemList } from '../parts/problems.js';
import { scheduleSection } from '../parts/schedule.js';
import { jobLook, stateWord } from '../parts/state.js';
import { taskSection } from '../parts/tables.js';
import { isOpen, updateSection } from '../parts/update.js';

function buttons(job) {
  const name = nameOf(job);
  const isRun = job.name.includes('.');
  if (job.state === 'stopped') {
    return !isRun && html`<div class="buttons">${button('Start', covey('start', name), 'button main')}</div>`;
  }
  const toggle = job.schedule?.paused ? 'Resume' : 'Pause';
  return job.state !== 'succeeded' && html`<div class="buttons">
    ${job.schedule && button('Run now', covey('job', 'trigger', name))}
    ${job.schedule && button(toggle, covey('job', toggle.toLowerCase(), name))}
    ${!isRun && job.kind !== 'system' && button('Scale', covey('scale', name, job.count + 1))}
    ${job.scaling?.hold === 'pinned' && button('Autoscale', covey('scale', name, 'auto'))}
    ${!isRun && button('Limits', covey('set', name))}
    ${!job.schedule && job.kind !== 'alloc' && button('Restart', covey('restart', name))}
    ${job.versions.length > 1 && button('Roll back', covey('rollback', name))}
    ${button('Stop', covey('stop', name), 'button grave')}</div>`;
}

function lead(job) {
  const { by, time } = job.versions.find(({ version }) => version === job.version) ?? {};
  return html`${stateWord(job.state, jobLook(job))}, ${job.kind} in the band ${job.band}, v${job.version}
    ${by && html`by ${by} ${ago(time)} ago`}`;
}

const versionItem = ({ version, state, by, time, changed }) => html`<li><b>v${version}</b>
  <span class="soft">${by && `${by}, `}${ago(time)} ago ·
    <span class="${state === 'rolled_back' && 'bad'}">${state.replace('_', ' ')}</span></span>
  <code class="diff">${changed}</code></li>`;

export function jobView([owner, name]) {
  const { data: job, error } = live(jobOverviewPath(owner, name));
  const filter = { job: `${owner}/${name}` };
  const history = events(filter);
  const usage = usageSection(filter, { events: history.items, height: 150 });
  const heading = html`<span class="mono">${nameOf({ owner, name })}</span>`;
  if (!job) {
    const body = error ? columns(eventSection(history, filter), usage) : placeholder();
    return [title(heading, error && errorText(error)), body];
  }
  const waiting = job.tasks.find(task => task.condition === 'pending');
  const running = job.tasks.find(task => task.state === 'running');
  const why = waiting && obstacles(waiting);
  const diagnoses = diagnosesOf(job);
  // The update, the obstacles and the diagnoses have sections of their own.
  const problems = job.problems.filter(({ kind }) => kind !== 'update_waits' && !(why && kind === 'pending'))
    .filter(problem => !isDiagnosed(problem, diagnoses));
  const labels = tags(Object.entries(job.labels ?? {}).map(pair => pair.join('=')));
  return [
    title(heading, lead(job), html`<div class="title-actions">${editLinks(job)}${buttons(job)}</div>`),
    jobFacts(job),
    diagnosisSection(job, diagnoses),
    problems.length > 0 && html`<section>${problemList(problems)}</section>`,
    why,
    alertSection(job),
    job.update && isOpen(job.update) && updateSection(job.update),
    trafficSection(job),
    columns([job.schedule ? scheduleSection(job) : taskSection(job), jobLogSection(job), eventSection(history, filter)], [
      usage,
      definitionSection(job),
      running && metricSection(running, job, `Metrics of ${nameOf(running)}`),
      job.excluded && section('Nodes without a task', job.excluded.map(text => note(sentence(text)))),
      labels && section('Labels', labels),
      job.versions.length > 0 && section('Versions', html`<ul class="versions">${job.versions.map(versionItem)}</ul>`),
    ]),
  ];
}

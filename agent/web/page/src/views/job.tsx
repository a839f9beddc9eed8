// One job: its problems, its update, its tasks, logs, definition and history. Of a deleted job the history remains.
import { ActionButton, changes } from '../actions';
import { RemoveJobButton } from '../actions/remove';
import { type Schema, mayChange, mayRead, useLive } from '../api';
import { type ViewProps, link } from '../lib/address';
import { ago, sentence } from '../lib/format';
import { nameOf } from '../lib/names';
import { Definition, JobFacts } from '../parts/definition';
import { Diagnosis, isDiagnosed, useDiagnoses } from '../parts/diagnosis';
import { EventSection } from '../parts/events';
import { UsageSection } from '../parts/graph';
import { JobLogSection } from '../parts/log';
import { AlertSection, MetricSection, TrafficSection } from '../parts/monitoring';
import { RunCommandButton } from '../parts/one-off';
import { Obstacles, Problems, useObstacles } from '../parts/problems';
import { Schedule } from '../parts/schedule';
import { StateWord, isOpen, jobLook, scheduleOf } from '../parts/state';
import { TaskSection } from '../parts/tables';
import { Update } from '../parts/update';
import { Versions } from '../parts/versions';
import { Buttons, Columns, ErrorText, Note, Placeholder, Section, Tags, Title } from '../ui';

type Props = { job: Schema<'JobOverview'> };

const GRAPH_HEIGHT = 150;
const LIMITS = ['task.cpu', 'task.memory', 'task.disk'].map((key) => ({ key, value: null }));

function ActiveButtons({ job }: Props) {
  const target = { owner: job.owner, name: job.name };
  const isRun = scheduleOf(job) !== undefined;
  return (
    <>
      {job.schedule && <ActionButton change={changes.control('trigger', target)} />}
      {job.schedule && (
        <ActionButton change={changes.control(job.schedule.paused ? 'resume' : 'pause', target)} />
      )}
      {!isRun && job.kind !== 'system' && <ActionButton change={changes.scale(target, job.count + 1)} />}
      {job.scaling?.hold === 'pinned' && <ActionButton change={changes.autoscale(target)} />}
      {!isRun && <ActionButton label="Limits" change={changes.set(target, LIMITS)} />}
      {!job.schedule && job.kind !== 'alloc' && <ActionButton change={changes.restart(target)} />}
      {job.versions.length > 1 && <ActionButton change={changes.rollBack(target, 'job')} />}
      <ActionButton kind="grave" change={changes.stop(target)} />
    </>
  );
}

function JobButtons({ job }: Props) {
  const { owner, name, stack, state } = job;
  if (!mayChange(owner)) return null;
  const isRun = scheduleOf(job) !== undefined;
  return (
    <Buttons>
      {!isRun && (
        <a class="button" href={link.edit('job', owner, name)}>
          Edit
        </a>
      )}
      {!isRun && stack && (
        <a class="button" href={link.stack({ owner, name: stack }, 'compose')}>
          Edit stack
        </a>
      )}
      {!isRun && job.kind !== 'alloc' && <RunCommandButton job={{ owner, name }} />}
      {state === 'stopped' && !isRun && <ActionButton kind="main" change={changes.start({ owner, name })} />}
      {state !== 'stopped' && state !== 'succeeded' && <ActiveButtons job={job} />}
      <RemoveJobButton job={job} />
    </Buttons>
  );
}

function Lead({ job }: Props) {
  const current = job.versions.find(({ version }) => version === job.version);
  return (
    <>
      <StateWord state={job.state} look={jobLook(job)} />, {job.kind} in the band {job.band}, v{job.version}
      {current?.by && (
        <>
          {' '}
          by {current.by} {ago(current.time)} ago
        </>
      )}
    </>
  );
}

function Trouble({ job }: Props) {
  const waiting = job.tasks.find((task) => task.condition === 'pending');
  const hasObstacles = useObstacles(waiting) !== undefined;
  const diagnoses = useDiagnoses(job);
  // The update, the obstacles and the diagnoses have sections of their own.
  const problems = job.problems
    .filter(({ kind }) => kind !== 'update_waits' && !(hasObstacles && kind === 'pending'))
    .filter((problem) => !isDiagnosed(problem, diagnoses));
  return (
    <>
      <Diagnosis owner={job.owner} job={job.name} />
      {problems.length > 0 && (
        <section>
          <Problems problems={problems} />
        </section>
      )}
      {waiting && <Obstacles task={waiting} />}
    </>
  );
}

function Aside({ job }: Props) {
  const running = job.tasks.find((task) => task.state === 'running');
  const labels = Object.entries(job.labels ?? {}).map((pair) => pair.join('='));
  return (
    <>
      <UsageSection owner={job.owner} job={job.name} height={GRAPH_HEIGHT} />
      {mayRead(job.owner) && <Definition job={job} />}
      {running && <MetricSection task={running} heading={`Metrics of ${nameOf(running)}`} />}
      {job.excluded && (
        <Section heading="Nodes without a task">
          {job.excluded.map((text) => (
            <Note key={text}>{sentence(text)}</Note>
          ))}
        </Section>
      )}
      {labels.length > 0 && (
        <Section heading="Labels">
          <Note>
            <Tags list={labels} />
          </Note>
        </Section>
      )}
      {job.versions.length > 0 && (
        <Section heading="Versions">
          <Versions job={job} />
        </Section>
      )}
    </>
  );
}

export default function JobView({ args: [owner, name] }: ViewProps) {
  const { data: job, error } = useLive('/v1/summary/jobs/{owner}/{name}', { path: { owner, name } });
  const heading = <span class="mono">{nameOf({ owner, name })}</span>;
  const events = <EventSection owner={owner} job={name} />;
  if (!job) {
    const usage = <UsageSection owner={owner} job={name} height={GRAPH_HEIGHT} />;
    return (
      <>
        <Title heading={heading} lead={error && <ErrorText error={error} />} />
        {error ? <Columns aside={usage}>{events}</Columns> : <Placeholder />}
      </>
    );
  }
  return (
    <>
      <Title heading={heading} lead={<Lead job={job} />}>
        <JobButtons job={job} />
      </Title>
      <JobFacts job={job} />
      <Trouble job={job} />
      <AlertSection job={job} />
      {job.update && isOpen(job.update) && <Update update={job.update} />}
      <TrafficSection job={job} />
      <Columns aside={<Aside job={job} />}>
        {job.schedule ? <Schedule job={job} /> : <TaskSection of={job} />}
        <JobLogSection job={job} />
        {events}
      </Columns>
    </>
  );
}

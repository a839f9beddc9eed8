// One task: its log, its runs and events, its usage, and the ways to look inside it.
import type { ComponentChildren } from 'preact';
import { ActionButton, changes } from '../actions';
import { type Schema, mayChange, mayRead, useLive, useSummaryPart } from '../api';
import { type ViewProps, link } from '../lib/address';
import { useEvents } from '../lib/events';
import { CPU, RESOURCES, type Resource, ago, amountText, percent, plural, sentence } from '../lib/format';
import { covey, nameOf } from '../lib/names';
import { Diagnosis } from '../parts/diagnosis';
import { EventSection } from '../parts/events';
import { UsageSection } from '../parts/graph';
import { Log } from '../parts/log';
import { MetricSection } from '../parts/monitoring';
import { Obstacles } from '../parts/problems';
import { RunSection } from '../parts/runs';
import { Glyph, StateWord, hasEnded } from '../parts/state';
import { TerminalButton } from '../parts/terminal';
import { VolumeSection } from '../parts/volumes';
import {
  Buttons,
  Columns,
  Command,
  ErrorText,
  Facts,
  ImageName,
  NameLink,
  NodeLink,
  Placeholder,
  Section,
  Tags,
  Title,
  classes,
} from '../ui';

const MAX_SIBLINGS = 16;

type Task = Schema<'Task'>;
type Fact = [string, ComponentChildren];

interface Props {
  task: Task;
  job: Schema<'JobOverview'>;
}

function Siblings({ task, job }: Props) {
  const siblings = job.tasks.slice(0, MAX_SIBLINGS).sort((a, b) => a.index - b.index);
  if (siblings.length < 2) return null;
  return (
    <span class="peers">
      {siblings.map((other) => (
        <a
          key={other.index}
          href={link.task(other)}
          class={classes(other.index === task.index && 'here')}
          aria-current={other.index === task.index ? 'page' : undefined}
          aria-label={`${nameOf(other)}, ${other.condition}`}
          title={`${nameOf(other)}, ${other.condition}`}
        >
          <Glyph state={other.condition} />
        </a>
      ))}
    </span>
  );
}

const canBeEntered = ({ task, job }: Props) => task.state === 'running' && job.kind !== 'alloc';

function Actions({ task, job }: Props) {
  const target = { owner: task.owner, name: task.job, index: task.index };
  return (
    <Buttons>
      <Siblings task={task} job={job} />
      {canBeEntered({ task, job }) && <TerminalButton task={task} />}
      {job.kind !== 'alloc' && <ActionButton change={changes.restart(target)} />}
      {task.stopped ? (
        <ActionButton change={changes.start(target)} kind="main" />
      ) : (
        <ActionButton change={changes.stop(target)} kind="grave" />
      )}
    </Buttons>
  );
}

function Lead({ task, job: { owner, stack } }: Props) {
  const { condition, node, since, restarts, reason } = task;
  return (
    <>
      <StateWord state={condition} />
      {node && (
        <>
          {' '}
          on <NodeLink name={node} />
        </>
      )}
      {since && (hasEnded(condition) ? <> {ago(since)} ago</> : <> for {ago(since)}</>)}
      {restarts > 0 && `, ${plural(restarts, 'restart')}`}
      {stack && (
        <>
          , in the stack{' '}
          <a class="mono quiet" href={link.stack({ owner, name: stack })}>
            {stack}
          </a>
        </>
      )}
      {reason && <>. {sentence(reason)}</>}
    </>
  );
}

function LookInside({ task }: { task: Task }) {
  const name = nameOf(task);
  const [port] = Object.keys(task.ports);
  return (
    <Section heading="Look inside">
      <div class="stack">
        <Command text={covey('exec', '-t', name, '--', 'sh')} />
        {port && <Command text={covey('task', 'port-forward', name, `8080:${port}`)} />}
        <Command text={covey('task', 'cp', `${name}:/tmp`, '.')} />
      </div>
    </Section>
  );
}

function exitText({ code, signal, cause }: Schema<'Exit'>): string {
  return [cause, code !== null && `code ${code}`, signal !== null && `signal ${signal}`]
    .filter(Boolean)
    .join(', ');
}

function resourceText(task: Task, resource: Resource): string {
  const { key, name } = resource;
  const text = (amounts: Task['usage']) => amountText(resource, amounts[key]);
  const withoutLimit = resource === CPU ? 'no limit' : 'the limit depends on the node';
  const parts = [
    task.state === 'running' && key in task.usage && `used ${text(task.usage)}`,
    `request ${text(task.request)}${task.automatic.includes(name) ? ' (automatic)' : ''}`,
    key in task.limit ? `limit ${text(task.limit)}` : withoutLimit,
  ];
  return parts.filter(Boolean).join(', ');
}

function pressureFacts(pressure: Schema<'ResourcePressure'>): Fact[] {
  const share = (permille?: number | null) => percent(permille, 1000);
  const waits = [
    `CPU ${share(pressure.waits_for_cpu_permille)}`,
    `memory ${share(pressure.waits_for_memory_permille)}`,
    `disk ${share(pressure.waits_for_io_permille)}`,
  ];
  const throttled = pressure.throttled_permille;
  return [
    ['waited for', waits.join(', ')],
    ['throttled', throttled ? `${share(throttled)} of the time, by its CPU limit` : null],
  ];
}

function TaskFacts({ task, job }: Props) {
  const nodeAddress = useSummaryPart((cell) => cell.nodes.find((node) => node.name === task.node)?.addr);
  const host = task.address ?? nodeAddress?.replace(/:\d+$/, '') ?? task.node;
  const list: Fact[] = [
    ['address', task.address && <code>{task.address}</code>],
    ...Object.entries(task.ports).map(([name, port]): Fact => [
      `port ${name}`,
      <code>
        {host}:{port}
      </code>,
    ]),
    ['image', task.image && <ImageName image={task.image} />],
    ...RESOURCES.map((resource): Fact => [resource.name, resourceText(task, resource)]),
    ['version', `v${task.version}`],
    ['alloc', task.alloc && <NameLink of={{ owner: task.owner, job: task.alloc, index: task.index }} />],
    ['pid', task.pid],
    ['last exit', task.exit && exitText(task.exit)],
    ...(task.pressure ? pressureFacts(task.pressure) : []),
    ['environment', job.env.length > 0 && <Tags list={job.env} />],
  ];
  return (
    <Section heading="Facts">
      <Facts list={list} />
    </Section>
  );
}

export default function TaskView({ args: [owner, name, number] }: ViewProps) {
  const index = Number(number);
  const { data: job, error } = useLive('/v1/summary/jobs/{owner}/{name}', {
    path: { owner, name },
    query: { index },
  });
  const task = job?.tasks.find((other) => other.index === index);
  const subject = { owner, job: name, index };
  const { items: events } = useEvents(subject);
  const heading = (
    <span class="mono">
      <NameLink of={{ owner, name }} />/{number}
    </span>
  );
  const usage = <UsageSection {...subject} />;
  const past = (
    <>
      <RunSection events={events} task={task} />
      <EventSection {...subject} />
    </>
  );
  if (!job && !error)
    return (
      <>
        <Title heading={heading} />
        <Placeholder />
      </>
    );
  if (!job || !task) {
    return (
      <>
        <Title
          heading={heading}
          lead={error ? <ErrorText error={error} /> : 'The job has no such task now.'}
        />
        <Columns aside={usage}>{past}</Columns>
      </>
    );
  }
  const hasRun = task.node || events.some((event) => event.kind === 'started');
  const aside = (
    <>
      {usage}
      <MetricSection task={task} />
      <VolumeSection task={task} />
      {canBeEntered({ task, job }) && mayChange(owner) && <LookInside task={task} />}
      <TaskFacts task={task} job={job} />
    </>
  );
  return (
    <>
      <Title heading={heading} lead={<Lead task={task} job={job} />}>
        <Actions task={task} job={job} />
      </Title>
      <Diagnosis {...subject} />
      {task.condition === 'pending' && <Obstacles task={task} />}
      <Columns aside={aside}>
        {hasRun && job.kind !== 'alloc' && mayRead(owner) && <Log task={task} heading="Log" />}
        {past}
      </Columns>
    </>
  );
}

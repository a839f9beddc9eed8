// The log of a task, or the merged logs of many. It follows new lines until the user scrolls up.
import '../css/observe.css';
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import {
  type Refusal,
  type Schema,
  UNREACHABLE,
  mayRead,
  useFollowedAll,
  usePolled,
  usePolledAll,
} from '../api';
import { address, useAddress } from '../lib/address';
import { isUtc } from '../lib/clock';
import { exact, grouped, plural, printable, sum, timeOfDay } from '../lib/format';
import { type Line, Lines, MAX_KEPT_LINES } from '../lib/log-lines';
import { covey, nameOf } from '../lib/names';
import { memo, useObserved } from '../lib/observable';
import { type Children, Chips, Command, ErrorText, Icon, Note, Section, classes } from '../ui';
import { hasEnded } from './state';

const MAX_SHOWN_LINES = 400;
/** Each task takes one of the 32 paths of the browser's stream. The rest are for the view and for other tabs. */
const MAX_TASKS = 20;
const TASKS_PER_GROUP = 10;
const MAX_NAMED_TASKS = 5;
const MAX_MARKS_PER_LINE = 20;
const MAX_EXCERPT_LENGTH = 2000;
const COLOURS = 8;
/** The log counts as scrolled to its end within this many pixels. */
const END_TOLERANCE = 8;

const MODES: [string, string][] = [
  ['all', 'all'],
  ['stderr', 'stderr'],
  ['previous', 'run before'],
];
const LEVEL = /^(?:DEBUG|INFO|WARN(?:ING)?|ERROR|FATAL|PANIC)\b/;
const TONES: Partial<Record<string, string>> = {
  WARN: 'wait',
  WARNING: 'wait',
  ERROR: 'bad',
  FATAL: 'bad',
  PANIC: 'bad',
};

export interface LogTask {
  owner: string;
  job: string;
  index: number;
  /** With it, a task that starts again is followed again instead of polled. */
  state?: string;
}

export interface LabelledTask extends LogTask {
  /** The name of its service. */
  label: string;
}

interface TaskLog {
  task: LabelledTask;
  lines: Line[];
  count: number;
  error?: Refusal;
}

const pathOf = ({ owner, job, index }: LogTask) => ({ owner, name: job, index });
const parsed = new WeakMap<Schema<'Log'>, Lines>();

function linesOf(log: Schema<'Log'>): Lines {
  const known = parsed.get(log);
  if (known) return known;
  const lines = new Lines();
  for (const piece of log.items) lines.add(piece);
  parsed.set(log, lines);
  return lines;
}

/** A task that a user has stopped is pending. */
const mayWrite = ({ state = 'running' }: LogTask) => state !== 'pending' && !hasEnded(state);

/** Follows the tasks that run. It polls the others, and those whose stream has ended or has found no room. */
function useLogs(tasks: LabelledTask[], tail: number, previous: boolean): TaskLog[] {
  const live = tasks.filter((task) => !previous && mayWrite(task));
  const followed = useFollowedAll(
    '/v1/jobs/{owner}/{name}/tasks/{index}/logs',
    live.map((task) => ({ path: pathOf(task), query: { tail } })),
    Lines,
  );
  const streamed = live.filter((_, i) => !followed[i].isOver && followed[i].error?.code !== 'busy');
  const others = tasks.filter((task) => !streamed.includes(task));
  const polled = usePolledAll(
    '/v1/jobs/{owner}/{name}/tasks/{index}/logs',
    others.map((task) => ({ path: pathOf(task), query: { tail, previous } })),
  );
  // The last lines stay while a task that has just ended is read again.
  const last = useRef(new Map<string, Lines | undefined>());
  const before = last.current;
  last.current = new Map();
  return tasks.map((task) => {
    const key = `${nameOf(task)} ${previous}`;
    const read = others.includes(task) ? polled[others.indexOf(task)] : null;
    const { data, error } = read
      ? { data: read.data && linesOf(read.data), error: read.error }
      : followed[live.indexOf(task)];
    const lines = data ?? before.get(key);
    last.current.set(key, lines);
    // The frame reports a lost connection, and knows when it is back.
    const isReported = error?.code === UNREACHABLE.code && lines;
    return {
      task,
      lines: lines?.items ?? [],
      count: lines?.count ?? 0,
      error: isReported ? undefined : error,
    };
  });
}

/** The tasks to read: those of the chosen services first, and one of each service before any second one. */
function withinLimit(tasks: LabelledTask[], isChosen: (task: LabelledTask) => boolean): LabelledTask[] {
  const ranked = [...Map.groupBy(tasks, (task) => task.label).values()].flatMap((group) =>
    group.map((task, rank) => ({ task, rank: isChosen(task) ? rank : tasks.length + rank })),
  );
  const first = ranked.sort((a, b) => a.rank - b.rank).slice(0, MAX_TASKS);
  return tasks.filter((task) => first.some((entry) => entry.task === task));
}

const patternOf = (search: string) => new RegExp(search.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'), 'gi');

/** The text in pieces, of which every second one is a match. */
function splitAtMatches(text: string, search: string): string[] {
  const pieces = [];
  let end = 0;
  for (const match of search ? text.matchAll(patternOf(search)) : []) {
    pieces.push(text.slice(end, match.index), match[0]);
    end = match.index + match[0].length;
    if (pieces.length === 2 * MAX_MARKS_PER_LINE) break;
  }
  return [...pieces, text.slice(end)];
}

interface RowProps {
  line: Line;
  search: string;
  prefix?: string;
  colour?: number;
}

const Row = memo(({ line: { stream, text, time }, search, prefix, colour }: RowProps) => {
  useObserved(isUtc);
  const level = LEVEL.exec(text)?.[0] ?? '';
  const [first, ...others] = splitAtMatches(text, search);
  return (
    <div
      class={classes(stream, TONES[level])}
      data-time={time ? timeOfDay(time) : undefined}
      title={time ? exact(time) : undefined}
    >
      {prefix && <span class={`prefix c${colour}`}>{prefix} </span>}
      <span>
        {level && <b>{first.slice(0, level.length)}</b>}
        {first.slice(level.length)}
        {others.map((piece, i) => (i % 2 ? piece : <mark>{piece}</mark>))}
      </span>
    </div>
  );
});

const labelsOf = (tasks: LabelledTask[]) => [...new Set(tasks.map((task) => task.label))].sort();

/** What marks the lines of a task: its service if there are several, and its index if the service has several. */
function markOf(task: LabelledTask, tasks: LabelledTask[]): Pick<RowProps, 'prefix' | 'colour'> {
  const labels = labelsOf(tasks);
  const hasSiblings = tasks.filter((other) => other.label === task.label).length > 1;
  const index = hasSiblings ? `/${task.index}` : '';
  if (labels.length === 1) return { prefix: index, colour: task.index % COLOURS };
  return { prefix: printable(task.label) + index, colour: labels.indexOf(task.label) % COLOURS };
}

/** The last lines that match, by time, and how many match in all. */
function select(logs: TaskLog[], tasks: LabelledTask[], mode: string, search: string) {
  const pattern = patternOf(search);
  const matches = ({ stream, text }: Line) =>
    (mode !== 'stderr' || stream === 'stderr') && (!search || text.search(pattern) >= 0);
  const found = logs.map(({ task, lines }) => ({
    name: nameOf(task),
    mark: markOf(task, tasks),
    lines: lines.filter(matches),
  }));
  const rows = found
    .flatMap(({ name, mark, lines }) => lines.slice(-MAX_SHOWN_LINES).map((line) => ({ name, mark, line })))
    .sort((a, b) => a.line.order - b.line.order)
    .slice(-MAX_SHOWN_LINES);
  return {
    rows,
    total: sum(found, ({ lines }) => lines.length),
    prefixLength: Math.max(0, ...found.map(({ mark }) => mark.prefix?.length ?? 0)),
  };
}

interface ScrollerProps extends Children {
  label: string;
  prefixLength: number;
  isFollowing: boolean;
  onFollow: (isFollowing: boolean) => void;
}

function Scroller({ label, prefixLength, isFollowing, onFollow, children }: ScrollerProps) {
  const element = useRef<HTMLDivElement>(null);
  const lastTop = useRef(0);
  useLayoutEffect(() => {
    if (!element.current || !isFollowing) return;
    element.current.scrollTop = element.current.scrollHeight;
    lastTop.current = element.current.scrollTop;
  });

  // A search or a new window size also causes this event, so the direction matters.
  function onScroll({ currentTarget: log }: { currentTarget: HTMLElement }) {
    const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < END_TOLERANCE;
    if (isFollowing && !isAtEnd && log.scrollTop < lastTop.current) onFollow(false);
    if (!isFollowing && isAtEnd && log.scrollTop > lastTop.current) onFollow(true);
    lastTop.current = log.scrollTop;
  }

  return (
    <div
      ref={element}
      class={classes('log', prefixLength > 0 && 'merged')}
      style={{ '--prefix': `${prefixLength + 1}ch` }}
      tabIndex={0}
      role="log"
      aria-live="off"
      aria-label={label}
      onScroll={onScroll}
    >
      {children}
    </div>
  );
}

function ModeButtons({ mode, onChange }: { mode: string; onChange: (mode: string) => void }) {
  return (
    <span class="chips">
      {MODES.map(([value, text]) => (
        <button key={value} type="button" aria-pressed={value === mode} onClick={() => onChange(value)}>
          {text}
        </button>
      ))}
    </span>
  );
}

interface ServicesProps {
  labels: string[];
  chosen: string[];
  onChange: (chosen: string[]) => void;
}

function ServiceFilter({ labels, chosen, onChange }: ServicesProps) {
  const toggled = (label: string) =>
    chosen.includes(label) ? chosen.filter((other) => other !== label) : [...chosen, label];
  return (
    <div class="chips log-services" role="group" aria-label="Show the lines of these services">
      <button type="button" aria-pressed={chosen.length === 0} onClick={() => onChange([])}>
        all services
      </button>
      {labels.map((label, i) => (
        <button
          key={label}
          type="button"
          aria-pressed={chosen.includes(label)}
          onClick={() => onChange(toggled(label))}
        >
          <i class={`prefix c${i % COLOURS}`} />
          {printable(label)}
        </button>
      ))}
    </div>
  );
}

function someTasks(tasks: LogTask[]): string {
  const more = tasks.length - MAX_NAMED_TASKS;
  const names = tasks.slice(0, MAX_NAMED_TASKS).map(nameOf).join(', ');
  return more > 0 ? `${names} and ${grouped(more)} more` : names;
}

/** Says whose lines are missing, and why. */
function Gaps({ logs, leftOut }: { logs: TaskLog[]; leftOut: LabelledTask[] }) {
  const failed = logs.filter((log) => log.error);
  const error = failed[0]?.error;
  return (
    <>
      {error && (
        <Note>
          {logs.length > 1 && `Lines of ${someTasks(failed.map((log) => log.task))} may be missing. `}
          <ErrorText error={error} />
        </Note>
      )}
      {leftOut.length > 0 && (
        <Note>
          The page follows at most {MAX_TASKS} tasks at once, and leaves out {someTasks(leftOut)}. Choose a
          service, or open a job, to see more of its tasks.
        </Note>
      )}
    </>
  );
}

/** The search stays from task to task, to compare them. */
let keptSearch = '';
address.subscribe(() => {
  if (address.value.view !== 'task') keptSearch = '';
});

interface Presentation extends Children {
  /** Begins with the previous run. Only for a log without a heading. */
  previous?: boolean;
  /** Makes the log a section of the view, whose address has the choice of the stream. */
  heading?: string;
  /** The task or job for `covey logs`. */
  subject?: string;
}

/** The lines of many tasks by time, with a search and a filter by label. The children precede the lines. */
export function MergedLog({
  tasks,
  heading,
  subject,
  previous,
  children,
}: { tasks: LabelledTask[] } & Presentation) {
  const { query } = useAddress();
  const [ownMode, setOwnMode] = useState(previous ? 'previous' : 'all');
  const [search, setSearch] = useState(heading ? keptSearch : '');
  const [choice, setChoice] = useState<string[]>([]);
  const [paused, setPaused] = useState<TaskLog[] | null>(null);
  const mode = heading ? (query.log ?? 'all') : ownMode;
  const labels = labelsOf(tasks);
  const chosen = choice.filter((label) => labels.includes(label));
  const isChosen = (task: LabelledTask) => chosen.length === 0 || chosen.includes(task.label);
  const readable = tasks.filter((task) => mayRead(task.owner));
  const read = withinLimit(readable, isChosen);
  const all = useLogs(read, tasks.length > 1 ? MAX_SHOWN_LINES : MAX_KEPT_LINES, mode === 'previous');
  const logs = all.filter((log) => isChosen(log.task));
  useLayoutEffect(() => setPaused(null), [mode, choice, query.tasks]);
  if (readable.length < tasks.length) return <Note>You do not have the right to read this log.</Note>;

  function follow(isFollowing: boolean) {
    setPaused(isFollowing ? null : logs.map((log) => ({ ...log, lines: [...log.lines] })));
  }

  function changeSearch(text: string) {
    if (heading) keptSearch = text;
    setSearch(text);
  }

  const { rows, total, prefixLength } = select(paused ?? logs, tasks, mode, search);
  const added = paused ? sum(logs, (log) => log.count) - sum(paused, (log) => log.count) : 0;
  const hasLines = logs.some((log) => log.lines.length > 0);

  const controls = (
    <>
      {heading ? (
        <Chips parameter="log" chosen={mode} choices={MODES} />
      ) : (
        <ModeButtons mode={mode} onChange={setOwnMode} />
      )}
      <input
        class="filter"
        type="search"
        placeholder="Filter lines"
        aria-label="Only lines with this text"
        maxLength={200}
        value={search}
        onInput={(event) => changeSearch(event.currentTarget.value)}
      />
      <button type="button" class="follow" aria-pressed={!paused} onClick={() => follow(paused !== null)}>
        <Icon name="follow" /> follow
      </button>
    </>
  );
  return (
    <LogFrame heading={heading} controls={controls}>
      {children}
      {labels.length > 1 && <ServiceFilter labels={labels} chosen={chosen} onChange={setChoice} />}
      <Scroller
        label={`Output of ${subject ?? labels.join(', ')}`}
        prefixLength={prefixLength}
        isFollowing={!paused}
        onFollow={follow}
      >
        {rows.map(({ name, mark, line }) => (
          <Row key={`${name} ${line.number}`} line={line} search={search} {...mark} />
        ))}
        {rows.length === 0 && hasLines && <p class="faint">No line matches.</p>}
        {!hasLines && !logs.some((log) => log.error) && <p class="faint late">Nothing has been written.</p>}
      </Scroller>
      <Gaps logs={logs} leftOut={readable.filter((task) => isChosen(task) && !read.includes(task))} />
      <div class="fix">
        {subject && <Command text={covey('logs', mode === 'previous' ? '--previous' : '-f', subject)} />}
        {search && total > 0 && <span>{plural(total, 'matching line')}.</span>}
        {total > rows.length && <span>The last {MAX_SHOWN_LINES} lines are shown.</span>}
        {paused && <span>Paused{added > 0 && `, ${plural(added, 'new line')}`}.</span>}
      </div>
    </LogFrame>
  );
}

function LogFrame({ heading, controls, children }: Presentation & { controls: ComponentChildren }) {
  if (heading) {
    return (
      <Section heading={heading} beside={controls}>
        {children}
      </Section>
    );
  }
  return (
    <div>
      <div class="head">{controls}</div>
      {children}
    </div>
  );
}

/** The log of one task. */
export function Log({ task, heading }: { task: LogTask; heading?: string }) {
  const name = nameOf(task);
  return <MergedLog key={name} tasks={[{ ...task, label: task.job }]} heading={heading} subject={name} />;
}

/** The logs of a job's tasks. A large job has links that choose among groups of tasks. */
export function JobLogSection({ job }: { job: Schema<'JobOverview'> }) {
  const { query } = useAddress();
  const started = job.tasks
    .filter((task) => task.node || task.exit || hasEnded(task.state))
    .sort((a, b) => a.index - b.index)
    .map((task) => ({ ...task, label: job.name }));
  if (started.length === 0 || job.kind === 'alloc' || !mayRead(job.owner)) return null;
  const groupOf = ({ index }: LogTask) => String(index - (index % TASKS_PER_GROUP));
  const groups = Map.groupBy(started, groupOf);
  const chosen = query.tasks && groups.has(query.tasks) ? query.tasks : groupOf(started[0]);
  const range = (tasks: LogTask[]) => `${tasks[0].index}–${tasks.at(-1)?.index}`;
  return (
    <MergedLog tasks={groups.get(chosen) ?? []} heading="Log" subject={nameOf(job)}>
      {groups.size > 1 && (
        <div class="fix">
          Tasks
          <Chips
            parameter="tasks"
            chosen={chosen}
            choices={[...groups].map(([first, tasks]) => [first, range(tasks)])}
          />
        </div>
      )}
    </MergedLog>
  );
}

interface ExcerptProps {
  task: LogTask;
  /** Shows the run before the newest one. */
  previous?: boolean;
  lines?: number;
}

/** The last lines of a task's log, if it has any. */
export function LogExcerpt({ task, previous = false, lines = 5 }: ExcerptProps) {
  const { data } = usePolled(
    '/v1/jobs/{owner}/{name}/tasks/{index}/logs',
    mayRead(task.owner) ? { path: pathOf(task), query: { tail: lines, previous } } : null,
  );
  const text = printable(data?.items.map((piece) => piece.text).join('') ?? '').trimEnd();
  if (!text) return null;
  return (
    <pre class="excerpt" title={`The last lines of the log of task ${task.index}`}>
      {text.slice(-MAX_EXCERPT_LENGTH)}
    </pre>
  );
}

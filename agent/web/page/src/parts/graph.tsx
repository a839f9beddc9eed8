// Usage over time: reads series, and shows their graphs for the chosen range.
import { type Loaded, type Schema, usePolledAll } from '../api';
import {
  type EventRecord,
  MAX_JOBS,
  type Subject,
  fullName,
  important,
  isTrouble,
  nodeOf,
  stateOf,
  useEvents,
} from '../lib/events';
import {
  CPU,
  RESOURCES,
  type Resource,
  amount,
  amountText,
  percent,
  printable,
  someNodes,
  sum,
} from '../lib/format';
import { nameOf } from '../lib/names';
import { Observable, useObserved } from '../lib/observable';
import { Note, Section } from '../ui';
import { type Curves, Graph, type Mark } from './plot';

const MIN_INTERVAL_MS = 2000;
/** A sum takes a request for each job. */
const SUM_INTERVAL_MS = 10_000;

/** `steps` is how many of the span's last steps are shown. */
const RANGES = [
  { label: '10 min', span: 'hour', steps: 61 },
  { label: '1 h', span: 'hour', steps: Infinity },
  { label: '1 d', span: 'day', steps: Infinity },
  { label: '1 w', span: 'week', steps: Infinity },
] as const;
const [TEN_MINUTES, HOUR] = RANGES;

export type Range = (typeof RANGES)[number];
type Series = Schema<'Series'>;
type Amounts = Partial<Record<Resource['key'], number>>;

export interface UsageSubject extends Subject {
  band?: Schema<'Band'>;
}

/** The choice holds for all views. */
const chosenRange = new Observable<Range | null>(null);

/** One series, or one for each of several jobs. */
export function useSeries({ owner, job, jobs, index, node, band }: UsageSubject, { span }: Range) {
  const queries = (jobs?.slice(0, MAX_JOBS) ?? [job]).map((name) => ({
    query: { span, job: name && fullName(owner, name), index, node, band },
  }));
  return usePolledAll('/v1/series', queries, jobs ? SUM_INTERVAL_MS : MIN_INTERVAL_MS);
}

const arrived = (all: Loaded<Series>[]) => all.flatMap(({ data }) => data ?? []);

/** Without a choice: the hour, unless all of its data are in the last ten minutes. */
export function useRange(subject: UsageSubject): Range {
  const chosen = useObserved(chosenRange);
  const series = arrived(useSeries(subject, chosen ?? HOUR));
  const isYoung = ({ cpu_milli: { usage } }: Series) =>
    usage.slice(0, -TEN_MINUTES.steps).every((value) => value === null);
  return chosen ?? (series.length > 0 && series.every(isYoung) ? TEN_MINUTES : HOUR);
}

export function RangeChips({ range }: { range: Range }) {
  return (
    <span class="chips more">
      {RANGES.map((other) => (
        <button
          key={other.label}
          type="button"
          aria-pressed={other === range}
          onClick={() => chosenRange.set(other)}
        >
          {other.label}
        </button>
      ))}
    </span>
  );
}

/** The sum of the series. They are read at different moments, so it ends where the oldest one does. */
function curvesOf(series: Series[], { key }: Resource, range: Range): Curves | undefined {
  if (series.length === 0) return undefined;
  const [oldest] = series.toSorted((a, b) => a.start_ms - b.start_ms);
  const stepMs = oldest.step_ms;
  const length = Math.min(oldest[key].usage.length, range.steps);
  const startMs = oldest.start_ms + (oldest[key].usage.length - length) * stepMs;
  const total = (line: keyof Schema<'Lines'>) =>
    Array.from({ length }, (_, i) => {
      const values = series.map((one) => one[key][line][i + Math.round((startMs - one.start_ms) / stepMs)]);
      return values.some((value) => value != null) ? sum(values) : null;
    });
  const lines = {
    usage: total('usage'),
    peak: total('peak'),
    reservation: total('reservation'),
    limit: total('limit'),
  };
  return { lines, startMs, stepMs };
}

function marksOf(events: EventRecord[]): Mark[] {
  return important(events)
    .filter((event) => stateOf(event) !== 'succeeded')
    .map((event) => {
      const { owner, job, index } = event;
      const name = owner && job ? nameOf({ owner, job, index }) : nodeOf(event);
      return {
        time: Date.parse(event.time),
        text: `${name} ${printable(event.text)}`,
        isBad: isTrouble(event),
      };
    });
}

export interface UsageProps extends UsageSubject {
  /** A node or the cell. The numbers are then shares of its capacity. */
  machines?: { capacity: Amounts | null; usage: Amounts };
  height?: number;
}

function caption(resource: Resource, machines: UsageProps['machines']) {
  if (!machines) return resource === CPU ? 'CPU, cores' : resource.title;
  const capacity = machines.capacity?.[resource.key];
  return (
    <>
      {resource.title} <b class="figure">{percent(machines.usage[resource.key] ?? 0, capacity)}</b>
      <span class="faint">of {amount(resource, capacity)}</span>
    </>
  );
}

/** The graphs of CPU and memory for a given range. */
export function UsageGraphs({
  range,
  marks = [],
  machines,
  height = 130,
  ...subject
}: UsageProps & { range: Range; marks?: Mark[] }) {
  const all = useSeries(subject, range);
  const series = arrived(all);
  const error = all.find((one) => one.error)?.error;
  const isLoading = all.some((one) => !one.data && !one.error);
  const missing = [...new Set(series.flatMap((one) => one.missing))];
  const jobCount = subject.jobs?.length ?? 0;
  return (
    <>
      {RESOURCES.map((resource) => {
        const capacity = machines?.capacity?.[resource.key];
        return (
          <Graph
            key={resource.key}
            name={subject.band ? `${resource.title} of ${subject.band}` : resource.title}
            caption={caption(resource, machines)}
            height={height}
            curves={isLoading ? undefined : curvesOf(series, resource, range)}
            format={(value) => (capacity ? percent(value, capacity) : amountText(resource, value))}
            empty={isLoading ? '' : (error?.message ?? 'nothing was recorded in this time')}
            capacity={capacity}
            marks={marks}
          />
        );
      })}
      {missing.length > 0 && <Note>{someNodes(missing)} did not answer.</Note>}
      {!isLoading && series.length > 0 && series.length < jobCount && (
        <Note>
          This is the sum of only {series.length} of the {jobCount} jobs.
        </Note>
      )}
    </>
  );
}

/** The graphs of a subject with its events, and the choice of the range. */
export function UsageSection(props: UsageProps) {
  const range = useRange(props);
  const { items } = useEvents(props);
  const { job, jobs, node } = props;
  // The events of all tasks would hide the curves of a node or of the cell.
  const events = job || jobs ? items : items.filter((event) => node && !event.job);
  return (
    <Section heading="Usage" beside={<RangeChips range={range} />}>
      <UsageGraphs {...props} range={range} marks={marksOf(events)} />
    </Section>
  );
}

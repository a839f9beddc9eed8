// States: a glyph for one, a strip for many. Each has a shape and a word, so colour is never the only sign.
// Also the bars that show usage.
import type { ComponentChildren } from 'preact';
import { type Schema, useSummaryPart } from '../api';
import { type Resource, amount, grouped, shortAmount, sum } from '../lib/format';

/** The CSS class that colours a state. */
export type Tone = 'calm' | 'done' | 'busy' | 'wait' | 'bad' | 'lost';

interface Look {
  states: string;
  tone: Tone;
  shape: () => ComponentChildren;
}

const Ring = () => <circle cx="6" cy="6" r="4.2" />;

const UNKNOWN: Look = {
  states: 'unknown lost',
  tone: 'lost',
  shape: () => (
    <>
      <Ring />
      <path d="M3 9 9 3" />
    </>
  ),
};
const LOOKS: Look[] = [
  { states: 'running alive valid', tone: 'calm', shape: () => <circle class="m" cx="6" cy="6" r="4.5" /> },
  { states: 'sleeping', tone: 'calm', shape: Ring },
  { states: 'succeeded finished done', tone: 'done', shape: () => <path d="M2 6.5 5 9.5 10 3" /> },
  { states: 'stopped todo scheduled', tone: 'done', shape: () => <path d="M2.5 6h7" /> },
  {
    states: 'starting stopping',
    tone: 'busy',
    shape: () => (
      <>
        <Ring />
        <path class="m" d="M6 6V1.8A4.2 4.2 0 0 1 10.2 6z" />
      </>
    ),
  },
  {
    states: 'updating draining drained',
    tone: 'busy',
    shape: () => (
      <>
        <Ring />
        <path class="m" d="M6 1.8a4.2 4.2 0 0 1 0 8.4z" />
      </>
    ),
  },
  {
    states: 'pending waiting paused',
    tone: 'wait',
    shape: () => <circle cx="6" cy="6" r="4.2" stroke-dasharray="2.6 1.8" />,
  },
  { states: 'unhealthy suspect', tone: 'wait', shape: () => <path class="m" d="M6 1 11.2 10.5H.8z" /> },
  {
    states: 'failing failed gone blocked halted broken expired',
    tone: 'bad',
    shape: () => (
      <>
        <rect class="m" x=".8" y=".8" width="10.4" height="10.4" rx="2" />
        <path class="cut" d="M4 4l4 4m0-4L4 8" />
      </>
    ),
  },
  { states: 'info note hint', tone: 'done', shape: () => <circle class="m" cx="6" cy="6" r="2" /> },
  UNKNOWN,
];
const BY_STATE = new Map(LOOKS.flatMap((look) => look.states.split(' ').map((state) => [state, look])));
const lookOf = (state: string) => BY_STATE.get(state) ?? UNKNOWN;
export const toneOf = (state: string) => lookOf(state).tone;

export function Glyph({ state }: { state: string }) {
  const { tone, shape } = lookOf(state);
  return (
    <svg class={`glyph ${tone}`} viewBox="0 0 12 12" role="img" aria-label={state}>
      {shape()}
    </svg>
  );
}

/** A state with its glyph, or with that of the state `look`. */
export function StateWord({ state, look = state }: { state: string; look?: string }) {
  return (
    <span class={`state ${toneOf(look)}`}>
      <Glyph state={look} />
      {state}
    </span>
  );
}

/** The conditions of tasks, worst first. */
const CONDITIONS =
  'failing failed lost unknown unhealthy pending starting stopping running sleeping succeeded stopped'.split(
    ' ',
  );

type JobLine = Schema<'JobLine'>;

export const hasEnded = (state: string) => ['succeeded', 'failed', 'stopped'].includes(state);

export function nodeState(node: Pick<Schema<'Node'>, 'state' | 'admin'>): string {
  return node.state === 'alive' && node.admin !== 'active' ? node.admin : node.state;
}

/** A job with a schedule is the only one that has a count and no tasks. */
export function isScheduled(job: Pick<JobLine, 'kind' | 'count' | 'conditions'>): boolean {
  return job.kind === 'batch' && job.count > 0 && Object.keys(job.conditions).length === 0;
}

/** The state whose glyph and colour a job gets. A schedule that waits for its next time needs no attention. */
export function jobLook(job: Pick<JobLine, 'kind' | 'count' | 'conditions' | 'state' | 'troubled'>): string {
  return isScheduled(job) && job.state === 'waiting' && !job.troubled ? 'scheduled' : job.state;
}

/** The runs of a schedule are jobs named `SCHEDULE.NUMBER`. Undefined for any other job. */
export const scheduleOf = (job: { name: string }) => /^(.+)\.\d+$/.exec(job.name)?.[1];

const MAX_MARKS = 40;
const STRIP_WIDTH = 160;
const MIN_SHARE_WIDTH = 4;

/** Marks of one condition: full, half, hollow, divided or low. */
function marks(condition: string, lefts: number[], width: number) {
  const tone = toneOf(condition);
  const boxes = (top: number, bottom: number, inset = 0) =>
    lefts
      .map(
        (left) =>
          `M${left + inset} ${top + inset}H${left + width - inset}V${bottom - inset}H${left + inset}z`,
      )
      .join('');
  const filled = (path: string) => <path class={`m ${tone}`} d={path} />;
  if (tone === 'calm' || condition === 'unhealthy') return filled(boxes(0, 14));
  if (tone === 'done') return filled(boxes(9, 14));
  if (tone === 'bad') return filled(boxes(0, 6) + boxes(8, 14));
  return (
    <>
      <path class={`m hollow ${tone}`} d={boxes(0, 14, 0.75)} />
      {tone === 'busy' && filled(boxes(7, 14))}
    </>
  );
}

/** A mark for each task. With more than 40, shares of a bar in which each condition stays visible. */
export function Strip({ counts }: { counts: Record<string, number> }) {
  const present = CONDITIONS.filter((condition) => counts[condition]);
  const total = sum(present, (condition) => counts[condition]);
  if (total === 0) return null;
  const step = total > MAX_MARKS / 2 ? 5 : 8;
  let right = 0;
  const shapes = present.map((condition) => {
    const left = right;
    const count = counts[condition];
    if (total > MAX_MARKS) {
      right +=
        MIN_SHARE_WIDTH + Math.round(((STRIP_WIDTH - present.length * MIN_SHARE_WIDTH) * count) / total);
      return marks(condition, [left], right - left - 1);
    }
    right += count * step;
    return marks(
      condition,
      Array.from({ length: count }, (_, i) => left + i * step),
      step - 2,
    );
  });
  const label = present.map((condition) => `${grouped(counts[condition])} ${condition}`).join(', ');
  return (
    <svg
      class="strip"
      width={right}
      height="14"
      viewBox={`0 0 ${right} 14`}
      preserveAspectRatio="none"
      role="img"
    >
      <title>{label}</title>
      {shapes}
    </svg>
  );
}

type Amounts = Partial<Record<Resource['key'], number>>;

interface MeterProps {
  used: number;
  /** What the full width stands for. */
  whole: number;
  reserved?: number;
  requested?: number;
}

/** A bare bar. The text around it must give the usage, and say what `whole` is. */
export function Meter({ used, whole, reserved, requested }: MeterProps) {
  const width = (part: number) => `${Math.min(100, (100 * part) / (whole || 1)).toFixed(1)}%`;
  return (
    <svg class="meter" aria-hidden="true">
      <rect class="track" width="100%" y="3" height="4" />
      {requested !== undefined && <rect class="lent" width={width(requested)} y="3" height="4" />}
      {reserved !== undefined && <rect class="reserved" width={width(reserved)} y="3" height="4" />}
      <rect class="used" width={width(used)} y="1" height="8" />
    </svg>
  );
}

const OWNERS = { limit: '', node: "a node's", cell: "the cell's" };

/** A bar with words such as "163 MiB of 512 MiB limit". `of` says what `whole` is. */
export function Gauge({
  resource,
  of,
  ...meter
}: MeterProps & { resource: Resource; of?: keyof typeof OWNERS }) {
  return (
    <div class="gauge">
      <span>
        {shortAmount(resource, meter.used)}{' '}
        <span class="faint">
          of {of && OWNERS[of]} {amount(resource, meter.whole)} {of === 'limit' && of}
        </span>
      </span>
      <Meter {...meter} />
    </div>
  );
}

interface UsageProps {
  resource: Resource;
  usage: Amounts;
  /**
   * The tasks that cause the usage, if they are known. Only a task has its enforced limit: `limit` in a sum
   * counts requests, and an automatic request follows the usage, so its bar would always look nearly full.
   */
  tasks?: Pick<Schema<'Task'>, 'limit' | 'state' | 'node'>[];
}

/** Usage as a share of the tasks' limits. Without limits: of a node, or of the cell if it exceeds a node. */
export function UsageGauge({ resource, usage, tasks = [] }: UsageProps) {
  const { key } = resource;
  const active = tasks.filter((task) => ['starting', 'running', 'stopping'].includes(task.state));
  const capacity = useSummaryPart((cell) => {
    const own = cell.nodes.filter((node) => active.some((task) => task.node === node.name));
    const sizes = (own.length > 0 ? own : cell.nodes).map((node) => node.capacity?.[key] ?? 0);
    return { node: Math.max(0, ...sizes), cell: cell.capacity[key] };
  });
  const used = usage[key] ?? 0;
  if (active.length > 0 && active.every((task) => task.limit[key])) {
    return (
      <Gauge resource={resource} used={used} whole={sum(active, (task) => task.limit[key])} of="limit" />
    );
  }
  const of = used <= capacity.node ? 'node' : 'cell';
  return <Gauge resource={resource} used={used} whole={capacity[of]} of={of} />;
}

/** A node's usage, reservations and requests as shares of its capacity. */
export function NodeGauge({ resource, node }: { resource: Resource; node: Schema<'Node'> }) {
  const { key } = resource;
  if (!node.capacity) return <span class="faint">–</span>;
  return (
    <Gauge
      resource={resource}
      used={node.usage[key] ?? 0}
      whole={node.capacity[key] ?? 0}
      reserved={node.reserved[key]}
      requested={node.limits[key]}
    />
  );
}

/** Whether an update has not ended. */
export const isOpen = (update: { state: string }) => update.state !== 'done' && update.state !== 'back';

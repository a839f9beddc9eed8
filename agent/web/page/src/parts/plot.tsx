// A graph of one resource. Usage, reservation and request share a scale; all graphs share the pointer's time.
import type { ComponentChildren, TargetedPointerEvent } from 'preact';
import { useLayoutEffect } from 'preact/hooks';
import type { Schema } from '../api';
import { dayAndTime, timeOfDay, weekday, zoneOffset } from '../lib/format';
import { Observable, useObserved } from '../lib/observable';
import { Sized } from '../ui/sized';

const LABELS_WIDTH = 106;
const LABEL_HEIGHT = 13;
const AXIS_HEIGHT = 16;
const TOP = 4.5;
const MIN_TICK_DISTANCE = 64;
const MIN_MARK_DISTANCE = 9;
const MAX_MARK_LINES = 12;
/** The room that the words "history begins" need. */
const BEGINNING_WIDTH = 165;
const DAY_MS = 86_400_000;
const TICK_INTERVALS_MS = [2, 5, 10, 15, 30, 180, 360].map((minutes) => minutes * 60_000);

type Values = (number | null)[];

export interface Mark {
  time: number;
  text: string;
  isBad: boolean;
}

export interface Curves {
  lines: Schema<'Lines'>;
  startMs: number;
  stepMs: number;
}

interface Scale {
  format: (value: number | null | undefined) => string;
  /** The top of the scale, if it is fixed. */
  capacity?: number;
  marks: Mark[];
}

/** The area of the curves, in pixels. */
interface Area {
  width: number;
  floor: number;
  x: (time: number) => number;
}

const pointedTime = new Observable<number | null>(null);

const lastOf = (values: Values) => values.findLast((value) => value !== null);
const lengthOf = ({ lines, stepMs }: Curves) => Math.max(1, lines.usage.length - 1) * stepMs;
const rounded = (pixels: number) => Math.round(10 * pixels) / 10;

/** The lists of consecutive indexes that have a value. */
function stretches(values: Values): number[][] {
  const found: number[][] = [];
  values.forEach((value, i) => {
    if (value === null) return;
    if (values[i - 1] == null) found.push([]);
    found[found.length - 1].push(i);
  });
  return found;
}

/** Times of day stand at their lines, and the names of days between them. */
function ticks(curves: Curves, { x, width, floor }: Area) {
  const start = curves.startMs;
  const isWeek = lengthOf(curves) > 2 * DAY_MS;
  const fitting = TICK_INTERVALS_MS.find((ms) => x(start + ms) >= MIN_TICK_DISTANCE);
  const interval = isWeek ? DAY_MS : (fitting ?? Math.max(...TICK_INTERVALS_MS));
  const shapes = [];
  for (let time = start - ((start + zoneOffset(start)) % interval); x(time) < width; time += interval) {
    const middle = isWeek ? x(time + DAY_MS / 2) : x(time);
    if (x(time) > 0) shapes.push(<path class="grid" d={`M${x(time)} 4V${floor}`} />);
    if (middle < 12 || middle > width - (isWeek ? 0 : 10)) continue;
    shapes.push(
      <text class="tick" x={middle} y={floor + 14} text-anchor="middle">
        {isWeek ? weekday(time + DAY_MS / 2) : timeOfDay(time).slice(0, 5)}
      </text>,
    );
  }
  return shapes;
}

/** The last value of each line at the right end, moved apart so that none covers another. */
function endLabels(
  { lines }: Curves,
  { format }: Scale,
  { width, floor }: Area,
  y: (value: number) => number,
) {
  const labels = [
    { tone: 'limit', word: 'request', value: lastOf(lines.limit) ?? 0 },
    { tone: 'reserved', word: 'reserved', value: lastOf(lines.reservation) ?? 0 },
    { tone: 'used', word: 'used', value: lastOf(lines.usage) ?? 0 },
  ].sort((a, b) => b.value - a.value);
  let above = -Infinity;
  return labels.map(({ tone, word, value }, i) => {
    const lowest = floor - (labels.length - 1 - i) * LABEL_HEIGHT;
    above = Math.min(Math.max(y(value), above + LABEL_HEIGHT), lowest);
    return (
      <text class={`end ${tone}`} x={width + 6} y={above + 4}>
        {word} {format(value)}
      </text>
    );
  });
}

/** Close events share a mark, whose tooltip names them. */
function eventMarks(marks: Mark[], { x, width, floor }: Area) {
  const groups: { left: number; members: Mark[] }[] = [];
  for (const mark of marks.filter(({ time }) => x(time) >= 0)) {
    const left = Math.min(width, x(mark.time));
    const last = groups.at(-1);
    if (last && left - last.left < MIN_MARK_DISTANCE) last.members.push(mark);
    else groups.push({ left, members: [mark] });
  }
  const describe = (mark: Mark) => `${dayAndTime(mark.time)} ${mark.text}`;
  return groups.map(({ left, members }) => (
    <g class={members.some((mark) => mark.isBad) ? 'event bad' : 'event busy'}>
      <title>{members.slice(-MAX_MARK_LINES).map(describe).join('\n')}</title>
      <path d={`M${left} 4V${floor}`} />
      <path class="flag" d={`M${left} ${floor - 3}l-4 7h8z`} />
    </g>
  ));
}

/** The index of the value under the pointer, or null. */
function usePointed({ lines, startMs, stepMs }: Curves): number | null {
  const time = useObserved(pointedTime);
  const i = time === null ? -1 : Math.round((time - startMs) / stepMs);
  return i >= 0 && i < lines.usage.length ? i : null;
}

function Hair({ curves, area }: { curves: Curves; area: Area }) {
  const i = usePointed(curves);
  if (i === null) return null;
  return <path class="hair" d={`M${area.x(curves.startMs + i * curves.stepMs)} 4V${area.floor}`} />;
}

function Reading({ curves, format }: { curves: Curves } & Pick<Scale, 'format'>) {
  const i = usePointed(curves);
  if (i === null) return null;
  const { usage, peak } = curves.lines;
  const values = usage[i] === null ? 'no data' : `used ${format(usage[i])}, peak ${format(peak[i])}`;
  return (
    <span class="read">
      {dayAndTime(curves.startMs + i * curves.stepMs)} {values}
    </span>
  );
}

function plot(curves: Curves, scale: Scale, width: number, floor: number) {
  const { usage, peak, reservation, limit } = curves.lines;
  const known = stretches(usage);
  const top = scale.capacity || 1.08 * Math.max(1, ...[...usage, ...reservation, ...limit].map(Number));
  const x = (time: number) => rounded((width * (time - curves.startMs)) / lengthOf(curves));
  const y = (value: number | null) => rounded(floor - Math.min(1, (value ?? 0) / top) * (floor - TOP));
  const area = { x, width, floor };
  const timeOf = (i: number) => curves.startMs + i * curves.stepMs;
  const points = (indexes: number[], values: Values) =>
    indexes.map((i) => `${x(timeOf(i))} ${y(values[i])}`).join('L');
  // `h0` makes a single value visible as a dot.
  const line = (values: Values) => known.map((indexes) => `M${points(indexes, values)}h0`).join('');
  const between = (upper: Values, lower: Values) =>
    known.map((indexes) => `M${points(indexes, upper)}L${points(indexes.toReversed(), lower)}z`).join('');
  const begins = timeOf(known[0][0]);
  return (
    <>
      {ticks(curves, area)}
      <path class="lent" d={between(limit, reservation)} />
      <path class="area peak" d={between(peak, usage)} />
      <path class="area" d={between(usage, [])} />
      <path class="line reserved" d={line(reservation)} />
      <path class="line limit" d={line(limit)} />
      <path class="line used" d={line(usage)} />
      <Hair curves={curves} area={area} />
      {endLabels(curves, scale, area, y)}
      {x(begins) > BEGINNING_WIDTH && (
        <text class="tick" x={x(begins) - 10} y={floor - 6} text-anchor="end">
          history begins {dayAndTime(begins).slice(0, -3)}
        </text>
      )}
      {eventMarks(scale.marks, area)}
    </>
  );
}

interface GraphProps extends Scale {
  name: string;
  caption: ComponentChildren;
  height: number;
  /** Absent while they load. */
  curves?: Curves;
  /** The text in place of missing curves. */
  empty?: string;
}

export function Graph({ name, caption, height, curves, empty, ...scale }: GraphProps) {
  const floor = height - AXIS_HEIGHT;
  const used = lastOf(curves?.lines.usage ?? []);
  const shown = used === undefined ? undefined : curves;
  const leave = () => pointedTime.set(null);
  useLayoutEffect(() => leave, []);

  function point({ currentTarget, clientX }: TargetedPointerEvent<HTMLElement>) {
    if (!shown) return;
    const box = currentTarget.getBoundingClientRect();
    pointedTime.set(shown.startMs + (lengthOf(shown) * (clientX - box.left)) / (box.width - LABELS_WIDTH));
  }

  function draw(fullWidth: number) {
    const width = Math.max(1, fullWidth - LABELS_WIDTH);
    return (
      <svg width={fullWidth} height={height} role="img" aria-label={`${name}: ${scale.format(used)} used`}>
        <path class="floor" d={`M0 ${floor}.5H${width}${scale.capacity ? `M0 ${TOP}H${width}` : ''}`} />
        {shown ? (
          plot(shown, scale, width, floor)
        ) : (
          <text class="tick" y={floor - 6}>
            {empty}
          </text>
        )}
      </svg>
    );
  }

  return (
    <figure class="graph" onPointerMove={point} onPointerLeave={leave}>
      <figcaption>
        {caption}
        {shown && <Reading curves={shown} format={scale.format} />}
      </figcaption>
      <Sized>{draw}</Sized>
    </figure>
  );
}

// A graph of one resource. Usage, reservation and request share a scale; all graphs share the pointer's time.
import { dayAndTime, timeOfDay, weekday, zoneOffset } from '../lib/format.js';
import { html } from '../lib/html.js';
import { afterRender, sized } from '../lib/render.js';

const LABELS_WIDTH = 106;
const LABEL_HEIGHT = 13;
const AXIS_HEIGHT = 16;
const TOP = 4.5;
const MIN_TICK_DISTANCE = 64;
const MIN_MARK_DISTANCE = 9;
const MAX_MARK_LINES = 12;
const DAY_MS = 86_400_000;
const TICK_INTERVALS_MS = [2, 5, 10, 15, 30, 180, 360].map(minutes => minutes * 60_000);

const graphs = new Map();
let pointedTime = null;

/**
 * `spec`: `lines` as in `/v1/series` (absent while they load), `start` and `step` in milliseconds, `format(value)`,
 * `marks` as `{time, text, bad}`, `capacity` if that is the top of the scale, and `empty`, the text without data.
 */
export function graph(name, caption, height, spec) {
  graphs.set(name, spec);
  const paint = width => html`<svg width="${width}" height="${height}" role="img"
    aria-label="${name}: ${spec.format(lastOf(spec.lines?.usage ?? []))} used">
    ${plot(spec, width - LABELS_WIDTH, height - AXIS_HEIGHT)}</svg>`;
  return html`<figure class="graph" data-key="${name}">
    <figcaption>${caption}<span class="read"></span></figcaption>${sized(name, paint)}</figure>`;
}

const lastOf = values => values.findLast(value => value != null);
const lengthOf = spec => (spec.lines.usage.length - 1) * spec.step;

/** The lists of consecutive indexes that have a value. */
function stretches(values) {
  const found = [];
  values.forEach((value, i) => {
    if (value == null) return;
    if (values[i - 1] == null) found.push([]);
    found.at(-1).push(i);
  });
  return found;
}

function plot(spec, width, floor) {
  const axis = html`<path class="floor" d="M0 ${floor}.5H${width}${spec.capacity > 0 && `M0 ${TOP}H${width}`}"/>`;
  const known = stretches(spec.lines?.usage ?? []);
  if (known.length === 0) return html`${axis}<text class="tick" y="${floor - 6}">${spec.empty}</text>`;
  const { usage, peak, reservation, limit } = spec.lines;
  const top = spec.capacity || 1.08 * Math.max(1, ...usage, ...reservation, ...limit);
  const x = time => Math.round((10 * width * (time - spec.start)) / lengthOf(spec)) / 10;
  const y = value => Math.round(10 * (floor - Math.min(1, (value ?? 0) / top) * (floor - TOP))) / 10;
  const timeOf = i => spec.start + i * spec.step;
  const points = (indexes, values) => indexes.map(i => `${x(timeOf(i))} ${y(values[i])}`).join('L');
  // `h0` makes a single value visible as a dot.
  const line = values => known.map(indexes => `M${points(indexes, values)}h0`).join('');
  const area = (upper, lower) => known
    .map(indexes => `M${points(indexes, upper)}L${points(indexes.toReversed(), lower)}z`).join('');
  const begins = timeOf(known[0][0]);
  return html`${ticks(spec, x, width, floor)}${axis}
    <path class="lent" d="${area(limit, reservation)}"/>
    <path class="area peak" d="${area(peak, usage)}"/><path class="area" d="${area(usage, [])}"/>
    <path class="line reserved" d="${line(reservation)}"/><path class="line limit" d="${line(limit)}"/>
    <path class="line used" d="${line(usage)}"/>
    <path class="hair" d="M0 4V${floor}" visibility="hidden"/>
    ${endLabels(spec, y, width, floor)}
    ${x(begins) > 165 && html`<text class="tick" x="${x(begins) - 10}" y="${floor - 6}" text-anchor="end">
      history begins ${dayAndTime(begins).slice(0, -3)}</text>`}
    ${eventMarks(spec.marks, x, width, floor)}`;
}

/** Times of day stand at their lines, and the names of days between them. */
function ticks(spec, x, width, floor) {
  const isWeek = lengthOf(spec) > 2 * DAY_MS;
  const fitting = TICK_INTERVALS_MS.find(ms => x(spec.start + ms) >= MIN_TICK_DISTANCE) ?? TICK_INTERVALS_MS.at(-1);
  const interval = isWeek ? DAY_MS : fitting;
  const marks = [];
  for (let time = spec.start - ((spec.start + zoneOffset(spec.start)) % interval); x(time) < width; time += interval) {
    const middle = isWeek ? x(time + DAY_MS / 2) : x(time);
    if (x(time) > 0) marks.push(html`<path class="grid" d="M${x(time)} 4V${floor}"/>`);
    if (middle < 12 || middle > width - (isWeek ? 0 : 10)) continue;
    marks.push(html`<text class="tick" x="${middle}" y="${floor + 14}" text-anchor="middle">
      ${isWeek ? weekday(time + DAY_MS / 2) : timeOfDay(time).slice(0, 5)}</text>`);
  }
  return marks;
}

/** The last value of each line at the right end, moved apart so that none covers another. */
function endLabels({ lines, format, capacity }, y, width, floor) {
  const labels = [['limit', lines.limit], ['reserved', lines.reservation], ['used', lines.usage]]
    .map(([name, values]) => [name, lastOf(values)]).sort((a, b) => b[1] - a[1]);
  let above = -Infinity;
  return labels.map(([name, value], i) => {
    above = Math.min(Math.max(y(value), above + LABEL_HEIGHT), floor - (labels.length - 1 - i) * LABEL_HEIGHT);
    const word = name === 'limit' ? 'request' : name;
    return html`<text class="end ${name}" x="${width + 6}" y="${above + 4}">${word} ${format(value)}</text>`;
  });
}

/** Close events share a mark, whose tooltip names them. */
function eventMarks(marks, x, width, floor) {
  const groups = [];
  for (const mark of marks.filter(({ time }) => x(time) >= 0)) {
    const left = Math.min(width, x(mark.time));
    if (groups.length === 0 || left - groups.at(-1).left >= MIN_MARK_DISTANCE) groups.push({ left, members: [] });
    groups.at(-1).members.push(mark);
  }
  return groups.map(({ left, members }) => html`<g class="event ${members.some(mark => mark.bad) ? 'bad' : 'busy'}">
    <title>${members.slice(-MAX_MARK_LINES).map(mark => `${dayAndTime(mark.time)} ${mark.text}\n`)}</title>
    <path d="M${left} 4V${floor}"/><path class="flag" d="M${left} ${floor - 3}l-4 7h8z"/></g>`);
}

function showPointedTime() {
  for (const figure of document.querySelectorAll('.graph:has(.hair)')) {
    const { lines, start, step, format } = graphs.get(figure.dataset.key);
    const i = Math.round((pointedTime - start) / step);
    const inside = i >= 0 && i < lines.usage.length;
    const hair = figure.querySelector('.hair');
    const width = hair.ownerSVGElement.getAttribute('width') - LABELS_WIDTH;
    hair.setAttribute('visibility', inside ? 'visible' : 'hidden');
    hair.setAttribute('transform', `translate(${inside ? (width * i) / (lines.usage.length - 1) : 0})`);
    const values = lines.usage[i] == null ? 'no data' : `used ${format(lines.usage[i])}, peak ${format(lines.peak[i])}`;
    figure.querySelector('.read').textContent = inside ? `${dayAndTime(start + i * step)} ${values}` : '';
  }
}

addEventListener('pointermove', event => {
  const figure = event.target.closest?.('.graph:has(.hair)');
  if (!figure && pointedTime === null) return;
  pointedTime = null;
  if (figure) {
    const [spec, box] = [graphs.get(figure.dataset.key), figure.getBoundingClientRect()];
    pointedTime = spec.start + (lengthOf(spec) * (event.clientX - box.left)) / (box.width - LABELS_WIDTH);
  }
  showPointedTime();
});
afterRender(() => pointedTime && showPointedTime());

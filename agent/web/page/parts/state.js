// States: a glyph for one, a strip for many. Each has a shape and a word, so colour is never the only sign.
import { grouped, sum } from '../lib/format.js';
import { html } from '../lib/html.js';

const RING = html`<circle cx="6" cy="6" r="4.2"/>`;
const DASH = html`<path d="M2.5 6h7"/>`;

/** The states, their tone (a CSS class), and their shape. */
const LOOKS = [
  ['running alive valid', 'calm', html`<circle class="m" cx="6" cy="6" r="4.5"/>`],
  ['sleeping', 'calm', RING],
  ['succeeded finished done', 'done', html`<path d="M2 6.5 5 9.5 10 3"/>`],
  ['stopped todo scheduled', 'done', DASH],
  ['starting stopping', 'busy', html`${RING}<path class="m" d="M6 6V1.8A4.2 4.2 0 0 1 10.2 6z"/>`],
  ['updating draining drained', 'busy', html`${RING}<path class="m" d="M6 1.8a4.2 4.2 0 0 1 0 8.4z"/>`],
  ['pending waiting paused', 'wait', html`<circle cx="6" cy="6" r="4.2" stroke-dasharray="2.6 1.8"/>`],
  ['unhealthy suspect', 'wait', html`<path class="m" d="M6 1 11.2 10.5H.8z"/>`],
  ['failing failed gone blocked halted broken expired', 'bad',
    html`<rect class="m" x=".8" y=".8" width="10.4" height="10.4" rx="2"/><path class="cut" d="M4 4l4 4m0-4L4 8"/>`],
  ['unknown lost', 'lost', html`${RING}<path d="M3 9 9 3"/>`],
  ['info note hint', 'done', html`<circle class="m" cx="6" cy="6" r="2"/>`],
];
const BY_STATE = new Map(LOOKS.flatMap(([names, ...look]) => names.split(' ').map(name => [name, look])));
const lookOf = state => BY_STATE.get(state) ?? BY_STATE.get('unknown');
export const toneOf = state => lookOf(state)[0];

export function glyph(state) {
  const [tone, shape] = lookOf(state);
  return html`<svg class="glyph ${tone}" viewBox="0 0 12 12" role="img" aria-label="${state}">${shape}</svg>`;
}

export const stateWord = (state, look = state) => html`<span class="state ${toneOf(look)}">${glyph(look)}${state}</span>`;

/** The conditions of tasks, worst first. */
const CONDITIONS = 'failing failed lost unknown unhealthy pending starting stopping running sleeping succeeded stopped'
  .split(' ');

export const hasEnded = state => ['succeeded', 'failed', 'stopped'].includes(state);
export const nodeState = node => (node.state === 'alive' && node.admin !== 'active' ? node.admin : node.state);

/** A job with a schedule is the only one that has a count and no tasks. */
export const isScheduled = job => job.kind === 'batch' && job.count > 0 && Object.keys(job.conditions).length === 0;

/** The state whose glyph and colour a job gets. A schedule that waits for its next time needs no attention. */
export const jobLook = job => (isScheduled(job) && job.state === 'waiting' && !job.troubled ? 'scheduled' : job.state);

/** The runs of a schedule are jobs named `SCHEDULE.NUMBER`. Undefined for any other job. */
export const scheduleOf = job => /^(.+)\.\d+$/.exec(job.name)?.[1];

const MAX_MARKS = 40;
const BAR_WIDTH = 160;
const MIN_SHARE_WIDTH = 4;

/** Marks of one condition: full, half, hollow, divided or low. */
function marks(condition, lefts, width) {
  const tone = toneOf(condition);
  const boxes = (top, bottom, inset = 0) => lefts
    .map(left => `M${left + inset} ${top + inset}H${left + width - inset}V${bottom - inset}H${left + inset}z`).join('');
  const filled = path => html`<path class="m ${tone}" d="${path}"/>`;
  if (tone === 'calm' || condition === 'unhealthy') return filled(boxes(0, 14));
  if (tone === 'done') return filled(boxes(9, 14));
  if (tone === 'bad') return filled(boxes(0, 6) + boxes(8, 14));
  return html`<path class="m hollow ${tone}" d="${boxes(0, 14, 0.75)}"/>${tone === 'busy' && filled(boxes(7, 14))}`;
}

/** A mark for each task. With more than 40, shares of a bar in which each condition stays visible. */
export function strip(counts) {
  const present = CONDITIONS.filter(condition => counts[condition]);
  const total = sum(present, condition => counts[condition]);
  const step = total > MAX_MARKS / 2 ? 5 : 8;
  let right = 0;
  const shapes = present.map(condition => {
    const [left, count] = [right, counts[condition]];
    if (total > MAX_MARKS) {
      right += MIN_SHARE_WIDTH + Math.round(((BAR_WIDTH - present.length * MIN_SHARE_WIDTH) * count) / total);
      return marks(condition, [left], right - left - 1);
    }
    right += count * step;
    return marks(condition, Array.from({ length: count }, (_, i) => left + i * step), step - 2);
  });
  const label = present.map(condition => `${grouped(counts[condition])} ${condition}`).join(', ');
  return total > 0 && html`<svg class="strip" width="${right}" height="14" viewBox="0 0 ${right} 14"
    preserveAspectRatio="none" role="img"><title>${label}</title>${shapes}</svg>`;
}

// Usage over time: reads a series, and shows its graphs for the chosen range.
import { api } from '../data/api.js';
import { nameOf } from '../data/commands.js';
import { important, isTrouble, stateOf } from '../data/events.js';
import { polled } from '../data/store.js';
import { CPU, RESOURCES, amount, amountText, percent, someNodes } from '../lib/format.js';
import { html, on } from '../lib/html.js';
import { redraw } from '../lib/render.js';
import { graph } from './graph.js';
import { note, section } from './layout.js';

const MIN_INTERVAL_MS = 2000;

/** By label: the span to ask for, and how many of its last steps to show. */
const RANGES = {
  '10 min': { span: 'hour', steps: 61 },
  '1 h': { span: 'hour', steps: Infinity },
  '1 d': { span: 'day', steps: Infinity },
  '1 w': { span: 'week', steps: Infinity },
};

/** The choice holds for all views. */
let chosen = null;

on('click', '[data-range]', chip => {
  chosen = chip.dataset.range;
  redraw();
});

const series = (of, range) => polled(api(['series'], { span: RANGES[range].span, ...of }), MIN_INTERVAL_MS);
export const hasHistory = (of, range) => series(of, range).data?.memory_bytes.limit.some(value => value > 0);

/** Without a choice: the hour, unless all of its data are in the last ten minutes. */
export function rangeFor(of) {
  if (chosen) return chosen;
  const earlier = series(of, '1 h').data?.cpu_milli.usage.slice(0, -RANGES['10 min'].steps);
  return earlier?.every(value => value == null) ? '10 min' : '1 h';
}

export const rangeChips = range => html`<span class="chips more">${Object.keys(RANGES).map(label => html`
  <button data-range="${label}" aria-pressed="${String(label === range)}">${label}</button>`)}</span>`;

function caption(resource, machines) {
  if (!machines) return resource === CPU ? 'CPU, cores' : resource.title;
  const capacity = machines.capacity?.[resource.key];
  return html`${resource.title} <b class="figure">${percent(machines.usage[resource.key] ?? 0, capacity)}</b>
    <span class="faint">of ${amount(resource, capacity)}</span>`;
}

/**
 * The graphs of CPU and memory. `of` has the parameters of `/v1/series`. With `machines`, a node or the cell, the
 * figures are shares of its capacity.
 */
export function usageGraphs(of, range, { events = [], machines, height = 130 }) {
  const { data, error } = series(of, range);
  const skipped = Math.max(0, (data?.cpu_milli.usage.length ?? 0) - RANGES[range].steps);
  const cut = lines => Object.fromEntries(Object.entries(lines).map(([name, values]) => [name, values.slice(skipped)]));
  const marks = important(events).filter(event => stateOf(event) !== 'succeeded').map(event => (
    { time: Date.parse(event.time), text: `${nameOf(event)} ${event.text}`, bad: isTrouble(event) }));
  const graphs = RESOURCES.map(resource => {
    const capacity = machines?.capacity?.[resource.key];
    return graph(of.band ? `${resource.title} of ${of.band}` : resource.title, caption(resource, machines), height, {
      ...(data && { lines: cut(data[resource.key]), start: data.start_ms + skipped * data.step_ms }),
      step: data?.step_ms,
      format: value => (capacity ? percent(value, capacity) : amountText(resource, value)),
      empty: data ? 'nothing was recorded in this time' : error?.message,
      capacity,
      marks,
    });
  });
  return [graphs, data?.missing.length > 0 && note(`${someNodes(data.missing)} did not answer.`)];
}

export function usageSection(of, options) {
  const range = rangeFor(of);
  return section('Usage', usageGraphs(of, range, options), rangeChips(range));
}

// The runs of a task, from its events: when, where, and how each ended.
import { isFailure } from '../data/events.js';
import { at, clock, dayAndTime, duration, plural } from '../lib/format.js';
import { html } from '../lib/html.js';
import { nodeLink, section } from './layout.js';
import { glyph, toneOf } from './state.js';

const MAX_LISTED = 6;
const MAX_DRAWN = 100;
const WIDTH = 1000;

/** Oldest first. `to` is absent if the end was not recorded, for example after a loss of power. */
function runsOf(events, task) {
  const runs = [];
  for (const event of events) {
    const [time, copy] = [Date.parse(event.time), `${event.node} ${event.generation}`];
    if (event.kind === 'started') {
      runs.push({ copy, node: event.node, from: time, state: 'unknown', text: 'its end was not recorded' });
    }
    const run = event.kind === 'exited' && runs.findLast(other => other.copy === copy);
    if (!run || run.to) continue;
    Object.assign(run, { to: time, state: isFailure(event) ? 'failed' : 'stopped', text: event.text });
  }
  const present = task?.pid && runs.findLast(run => run.node === task.node);
  if (present && !present.to && task.state !== 'lost') {
    Object.assign(present, { to: Math.max(clock.now, present.from), state: 'running', text: 'runs' });
  }
  return runs;
}

/** A bar for each run. The colour of its end shows how it ended. */
function ribbon(runs) {
  const x = time => Math.round(((WIDTH - 3) * (time - runs[0].from)) / Math.max(1, clock.now - runs[0].from));
  const bars = runs.map((run, i) => {
    const width = Math.max(3, x(run.to ?? runs[i + 1]?.from ?? clock.now) - x(run.from) - 2);
    const end = run.state === 'running' ? width : Math.min(width, 5);
    return html`<g><title>${dayAndTime(run.from)} on ${run.node}: ${run.text}</title>
      <rect class="run done" x="${x(run.from)}" width="${width}" height="1"/>
      <rect class="run ${toneOf(run.state)}" x="${x(run.from) + width - end}" width="${end}" height="1"/></g>`;
  });
  return html`<svg class="life" viewBox="0 0 ${WIDTH} 1" preserveAspectRatio="none" role="img"
    aria-label="${plural(runs.length, 'run')}">${bars}</svg>`;
}

export function runSection(events, task) {
  const runs = runsOf(events, task);
  const rows = runs.slice(-MAX_LISTED).reverse().map(run => html`<tr>
    <td class="when">${at(run.from)}</td><td>${glyph(run.state)}${run.text}</td>
    <td class="num soft">${run.to && duration(run.to - run.from)}</td><td class="num">${nodeLink(run.node)}</td></tr>`);
  if (runs.length === 0) return null;
  return section('Runs', html`${ribbon(runs.slice(-MAX_DRAWN))}<table><tbody>${rows}</tbody></table>`,
    html`<span class="faint">${runs.length}</span>`);
}

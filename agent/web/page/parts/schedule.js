// The schedule of a job: its runs, newest first, and the times that got none.
import { duration, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { nameLink, note, section } from './layout.js';
import { glyph, toneOf } from './state.js';

/** The time as it is in the schedule's zone. */
const local = time => time.slice(5, 19).replace('T', ' ');

const runRow = (owner, run) => html`<tr data-row data-key="${run.job}">
  <td class="name">${glyph(run.state)}${nameLink({ owner, name: run.job })}</td>
  <td class="why" title="${run.reason}"><span class="${toneOf(run.state)}">${run.state}</span>
    ${run.manual && ' · triggered'}${run.reason && ` · ${run.reason}`}</td>
  <td class="num soft">${local(run.time)}</td>
  <td class="num faint">${run.duration_ms != null && duration(run.duration_ms)}</td></tr>`;

function skippedNote({ first, last, reason }) {
  return note(`Skipped ${local(first)}${last === first ? '' : ` to ${local(last)}`}: ${reason}.`);
}

export function scheduleSection({ owner, reason, schedule: { cron, timezone, runs, skipped } }) {
  const table = html`<table class="tasks">
    <thead><tr><th>Run</th><th>State</th><th class="num">Time</th><th class="num">Took</th></tr></thead>
    <tbody>${runs.toReversed().map(run => runRow(owner, run))}</tbody></table>`;
  return section('Schedule', [reason && note(sentence(reason)), runs.length > 0 && table, skipped.map(skippedNote)],
    html`<code>${cron}</code><span class="soft">${timezone}</span>`);
}

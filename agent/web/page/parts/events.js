// Events as a table, and as a short list.
import { important, merged, nodeOf, stateOf } from '../data/events.js';
import { ago, at, dayAndTime, plural } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link } from '../lib/route.js';
import { errorText, nameLink, nodeLink, note, section } from './layout.js';
import { glyph } from './state.js';

const MAX_LATEST = 10;

const eventGlyph = event => glyph(stateOf(event) ?? 'info');
const repeats = event => event.times > (event.subjects ?? 1);
const latest = list => merged(important(list)).slice(0, MAX_LATEST);

function subject(event) {
  if (event.subjects) return plural(event.subjects, event.job ? 'job' : 'node');
  return event.job ? nameLink(event) : nodeLink(nodeOf(event));
}

/** The text, which need not repeat the name before it. */
function textOf(event) {
  const name = `${nodeOf(event)} `;
  return !event.job && event.text.startsWith(name) ? event.text.slice(name.length) : event.text;
}

export function eventTable(list, error) {
  if (list.length === 0) return note(error ? errorText(error) : 'No events.');
  return html`<table class="events"><tbody>${list.map(event => html`<tr data-row data-key="${event.node} ${event.seq}">
    <td class="when">${at(event.time)}</td><td class="name">${eventGlyph(event)}${subject(event)}</td>
    <td class="soft said">${textOf(event)}
      ${repeats(event) && html`<span class="faint">×${event.times} since ${dayAndTime(event.since)}</span>`}</td>
    <td class="num opt">${nodeLink(event.node)}</td></tr>`)}</tbody></table>`;
}

/** The latest events that matter, with a link to all that `filter` selects. */
export function eventSection({ items, error }, filter) {
  const all = link.page('events', { ...filter, show: 'all' });
  return section('Events', eventTable(latest(items), error), html`<a class="more" href="${all}">every step</a>`);
}

export const eventFeed = list => html`<ul class="feed">${latest(list).map(event => html`<li>
  ${ago(event.time)}${eventGlyph(event)}
  <span title="${event.text}">${subject(event)} <span class="soft">${textOf(event)}</span>
    ${repeats(event) && html`<span class="faint">×${event.times}</span>`}</span></li>`)}</ul>`;

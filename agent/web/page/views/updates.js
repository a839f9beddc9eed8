// Open updates, first those that wait for a decision, and the latest that have ended.
import { nameOf } from '../data/commands.js';
import { summary } from '../data/store.js';
import { ago, plural, withCode } from '../lib/format.js';
import { html } from '../lib/html.js';
import { nameLink, section, title } from '../parts/layout.js';
import { steady } from '../parts/rows.js';
import { glyph } from '../parts/state.js';
import { cutNote } from '../parts/tables.js';
import { isOpen, updateSection } from '../parts/update.js';

const endedRow = update => html`<tr data-row data-key="${nameOf(update)}">
  <td class="name">${glyph(update.state === 'back' ? 'failed' : 'done')}${nameLink(update)}</td>
  <td class="name soft">v${update.from} → v${update.to}</td><td class="soft">${withCode(update.text)}</td>
  <td class="soft opt">${update.by}</td><td class="num faint">${ago(update.since)}</td></tr>`;

export function updatesView() {
  const { updates, open_updates: total } = summary();
  const open = updates.filter(isOpen);
  const ended = updates.filter(update => !isOpen(update));
  const waiting = open.filter(update => update.needs_decision).length;
  return [
    total > 0
      ? title(`${plural(total, 'update')} under way`, `${waiting || 'None'} waiting for a decision.`)
      : title('No update is under way', html`<code>covey run FILE</code> with a changed file starts one.`),
    steady('updates', open, nameOf).map(updateSection),
    cutNote(open.length, total),
    ended.length > 0 && section('Earlier', html`<table><tbody>${ended.map(endedRow)}</tbody></table>`),
  ];
}

// All jobs, worst first.
import { api, session } from '../data/api.js';
import { live, summary } from '../data/store.js';
import { grouped } from '../lib/format.js';
import { html } from '../lib/html.js';
import { deployLink } from '../parts/edit.js';
import { chips, note, placeholder, title } from '../parts/layout.js';
import { cutNote, jobTable } from '../parts/tables.js';

export function jobsView(_, { show = 'all' }) {
  const { all, troubled, bands } = summary().job_counts;
  const filter = { all: {}, troubled: { troubled: true } }[show] ?? { band: show };
  const { data, error } = live(api(['summary', 'jobs'], filter));
  const choices = Object.entries({ all, troubled, ...bands }).map(([name, count]) => (
    [name, html`${name === 'troubled' ? 'with problems' : name} <span class="faint">${grouped(count)}</span>`]));
  const head = title('Jobs', '', html`<div class="title-actions">
    ${chips('show', show, choices)}${deployLink(session.user)}</div>`);
  if (!data) return [head, placeholder(error)];
  const table = data.total > 0 ? jobTable(data.items, { detailed: true }) : note('No such jobs.');
  return [head, table, cutNote(data.items.length, data.total)];
}

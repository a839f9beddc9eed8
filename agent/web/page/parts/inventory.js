// What the lists of volumes, secrets, domains and users share.
import { api } from '../data/api.js';
import { polled } from '../data/store.js';
import { grouped, someNodes } from '../lib/format.js';
import { html } from '../lib/html.js';
import { MORE_PAGES, link, route } from '../lib/route.js';
import { command, note, placeholder, title } from './layout.js';

const LIST_INTERVAL_MS = 10_000;
const ROWS_PER_PAGE = 200;

export const listOf = name => polled(api([name]), LIST_INTERVAL_MS);

/** Narrow windows have no room for these links in the top bar. */
const siblings = () => html`<nav class="chips siblings" aria-label="More pages">${MORE_PAGES.map(([view, name]) => html`
  <a href="${link.page(view)}" ${view === route().view && html`aria-current="page"`}>${name}</a>`)}</nav>`;

/** `cells(item)` returns one value for each of the `heads`. On a phone, each value has its head beside it. */
export function recordTable({ items, heads, key, cells }) {
  const shown = Number(route().query.rows) || ROWS_PER_PAGE;
  const row = item => html`<tr data-row data-key="${key(item)}">${cells(item).map((value, i) => html`
    <td data-head="${heads[i]}"><div>${value || '–'}</div></td>`)}</tr>`;
  return html`<table class="records"><thead><tr>${heads.map(head => html`<th>${head}</th>`)}</tr></thead>
    <tbody>${items.slice(0, shown).map(row)}</tbody></table>
    ${items.length > shown && note(html`<a class="quiet" href="${link.with({ rows: shown + ROWS_PER_PAGE })}"
      >and ${grouped(items.length - shown)} more</a>`)}`;
}

/** `list` is an entry of the store. `empty` and the command `example` stand in for a table without rows. */
export function inventory({ heading, lead, list: { data, error }, empty, example, ...table }) {
  const head = title(heading, lead, siblings());
  if (!data) return [head, placeholder(error)];
  return [
    head,
    error && placeholder(error),
    data.missing.length > 0 && note(`No response from ${someNodes(data.missing)}. This list may be incomplete.`),
    data.items.length > 0
      ? recordTable({ items: data.items, ...table })
      : [note(empty), example && html`<div class="fix">${command(example)}</div>`],
  ];
}

// Headings, links, commands, and what stands in for a missing document.
import { nameOf, parseCommand, refusal } from '../data/commands.js';
import { sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link } from '../lib/route.js';

const ICONS = {
  copy: 'M4.5 4.5h8v8h-8zM9.5 4.5v-3h-8v8h3',
  search: 'M2 6a4 4 0 1 0 8 0 4 4 0 0 0-8 0m7 3 3.5 3.5',
  follow: 'M7 1.5v8M3.5 6.5 7 10l3.5-3.5M2.5 12.5h9',
  tick: 'm2.5 7.5 3 3 6-7',
};

export const icon = name => html`<svg class="icon" viewBox="0 0 14 14" aria-hidden="true">
  <path d="${ICONS[name]}"/></svg>`;

export const nodeLink = name => (name ? html`<a class="mono" href="${link.node(name)}">${name}</a>` : '–');

/** A link to a task, or to a job if there is no index. */
export function nameLink(item) {
  return html`<a class="mono" href="${item.index == null ? link.job(item) : link.task(item)}">${nameOf(item)}</a>`;
}

/** An address outside the page. Only HTTP and HTTPS become links. */
export function addressLink(address) {
  if (!/^https?:\/\//.test(address)) return html`<code>${address}</code>`;
  return html`<a class="mono quiet" href="${address}" target="_blank" rel="noopener noreferrer">${address}</a>`;
}

export const imageName = image => html`<code title="${image}">${image.replace(/@sha256:(.{12}).*/, ' $1')}</code>`;

/** `beside` follows the heading. */
export const section = (heading, body, beside) => html`<section data-key="${heading}" aria-label="${heading}">
  <div class="head"><h2>${heading}</h2>${beside}</div>${body}</section>`;

export const title = (heading, lead, beside) => html`<header class="title">
  <div><h1>${heading}</h1><p class="lead">${lead}</p></div>${beside}</header>`;

export const columns = (main, aside, kind = 'wide') => html`<div class="split ${kind}" data-key="columns">
  <div>${main}</div><aside>${aside}</aside></div>`;

export const note = text => html`<p class="soft note">${text}</p>`;
export const tags = list => list.length > 0 && list.map(text => html`<span class="tag">${text}</span>`);

/** Pairs of a name and a value. Those without a value are left out. */
export const facts = list => html`<dl class="facts">
  ${list.map(([name, value]) => Boolean(value) && html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;

/** Links that set a parameter of the address. `choices` are pairs of a value and its label. */
export function chips(parameter, chosen, choices) {
  return html`<span class="chips">${choices.map(([value, label]) => html`
    <a href="${link.with({ [parameter]: value })}" ${value === chosen && html`aria-current="true"`}>${label}</a>`)}
  </span>`;
}

/** Opens the dialog of a command. `remark` is shown there. */
export function button(label, text, kind = 'button', remark = '') {
  const parsed = parseCommand(text);
  const refused = parsed && refusal(parsed);
  return parsed && html`<button class="${kind}" data-do="${text}" data-remark="${remark}"
    ${refused && html`disabled title="${refused}"`}>${label}…</button>`;
}

/** A command to copy, with a button if the page can carry it out. */
export const command = (text, remark) => html`<span class="command"><code>${text}</code>
  <button class="copy" data-copy="${text}" title="Copy (c)" aria-label="Copy: ${text}">${icon('copy')}</button>
  ${parseCommand(text)?.body && button('Do it', text, 'do', remark)}</span>`;

export const errorText = error => html`${sentence(error.message)} ${sentence(error.hint)}`;

/** The error, or empty rows while the document loads. */
export function placeholder(error, rows = 8) {
  if (error) return note(errorText(error));
  return html`<div class="skeleton" aria-busy="true">${Array(rows).fill(html`<i></i>`)}</div>`;
}

// The keys, and the two settings that they switch.
import { CLOSE_BUTTON, copy, isDialogOpen, openDialog, toast } from './dialogs/dialog.js';
import { openSearch } from './dialogs/search.js';
import { clock } from './lib/format.js';
import { html } from './lib/html.js';
import { redraw } from './lib/render.js';
import { PAGES, link } from './lib/route.js';
import { moveSelection, selectedRow } from './parts/rows.js';

const KEYS = [
  ['/', 'search, or run a command', openSearch],
  ['j', 'next row', () => moveSelection(1)],
  ['k', 'previous row', () => moveSelection(-1)],
  ['Enter', 'open the row', null],
  ['c', 'copy the command of the row', copyCommand],
  ['u', 'up: from a task to its job', () => location.assign(link.up())],
  ...PAGES.map(([view, title, key]) => [`g ${key}`, title, () => location.assign(link.page(view))]),
  ['t', 'light or dark', switchTheme],
  ['z', 'local time or UTC', switchZone],
  ['?', 'these keys', showKeys],
];

function copyCommand() {
  const holder = selectedRow()?.querySelector('[data-copy], [data-do]');
  if (holder) copy(holder.dataset.copy ?? holder.dataset.do);
}

function applySettings() {
  document.documentElement.dataset.theme = localStorage.getItem('theme') ?? '';
  clock.utc = localStorage.getItem('zone') === 'utc';
}

function switchTheme() {
  const present = localStorage.getItem('theme') ?? (matchMedia('(prefers-color-scheme: dark)').matches && 'dark');
  localStorage.setItem('theme', present === 'dark' ? 'light' : 'dark');
  applySettings();
}

function switchZone() {
  localStorage.setItem('zone', clock.utc ? 'local' : 'utc');
  applySettings();
  toast(clock.utc ? 'Times are in UTC' : 'Times are local');
  redraw();
}

function showKeys() {
  openDialog('Keys', () => html`<h2>Keys</h2><dl class="keys">${KEYS.map(([keys, text]) => html`
    <dt>${keys.split(' ').map(key => html`<kbd>${key}</kbd> `)}</dt><dd>${text}</dd>`)}</dl>${CLOSE_BUTTON}`);
}

export function listenToKeys() {
  let prefix = '';
  applySettings();
  addEventListener('keydown', event => {
    const isSearch = (event.ctrlKey || event.metaKey) && event.key === 'k';
    // The field of a closed dialog has the focus until the next frame.
    const isText = event.target.matches('input, textarea') && !event.target.closest('dialog');
    const isForBrowser = event.ctrlKey || event.metaKey || event.altKey || isText;
    if (isDialogOpen() || (isForBrowser && !isSearch)) return;
    const pressed = isSearch ? '/' : prefix + event.key;
    prefix = pressed === 'g' ? 'g ' : '';
    const action = KEYS.find(([keys]) => keys === pressed)?.[2];
    if (!action) return;
    event.preventDefault();
    action();
  });
}

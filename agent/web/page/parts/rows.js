// Rows of tables and lists: their order, and their selection. The selected row is the one with the focus.
import { on } from '../lib/html.js';

/** Rows keep their order for this long after the user has pointed or typed. */
const STEADY_TIMEOUT_MS = 10_000;

const orders = new Map();
let touched = -Infinity;

for (const type of ['pointermove', 'keydown']) {
  addEventListener(type, () => {
    touched = performance.now();
  });
}
addEventListener('hashchange', () => orders.clear());

/** The items in their own order, or in that of the last render while the user may be aiming at one. */
export function steady(list, items, keyOf) {
  const before = performance.now() - touched < STEADY_TIMEOUT_MS && orders.get(list);
  const place = item => before.get(keyOf(item)) ?? before.size;
  const ordered = before ? items.toSorted((a, b) => place(a) - place(b)) : items;
  orders.set(list, new Map(ordered.map((item, i) => [keyOf(item), i])));
  return ordered;
}

export const selectedRow = () => document.activeElement?.closest('[data-row]');

export function moveSelection(step) {
  const rows = [...document.querySelectorAll('[data-row]:has(a)')];
  rows[Math.max(0, rows.indexOf(selectedRow()) + step)]?.querySelector('a').focus();
}

on('click', 'tr[data-row]', (row, event) => {
  if (!event.target.closest('a, button') && getSelection().isCollapsed) row.querySelector('a:not([target])')?.click();
});

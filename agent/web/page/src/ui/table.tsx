// Tables and their rows. A row has the attribute `data-row`, and the selected row is the one with the focus.
import type { ComponentChildren } from 'preact';
import { useRef } from 'preact/hooks';

/** Rows keep their order for this long after the user has pointed or typed. */
const STEADY_TIMEOUT_MS = 10_000;

let touchedAt = -Infinity;

/** The items in their own order, or in that of the last render while the user may be aiming at one. */
export function useSteady<Item>(items: Item[], keyOf: (item: Item) => string): Item[] {
  const order = useRef(new Map<string, number>());
  const before = order.current;
  const place = (item: Item) => before.get(keyOf(item)) ?? before.size;
  const isAiming = performance.now() - touchedAt < STEADY_TIMEOUT_MS;
  const ordered = isAiming ? items.toSorted((a, b) => place(a) - place(b)) : items;
  order.current = new Map(ordered.map((item, i) => [keyOf(item), i]));
  return ordered;
}

export const selectedRow = () => document.activeElement?.closest('[data-row]');

export function moveSelection(step: number) {
  const rows = [...document.querySelectorAll('[data-row]:has(a)')];
  const selected = selectedRow();
  const position = rows.findIndex((row) => row === selected);
  rows[Math.max(0, position + step)]?.querySelector('a')?.focus();
}

/** A click on a row follows its first link. */
function openRow({ target }: MouseEvent) {
  if (!(target instanceof Element) || target.closest('a, button, input, select, label, summary')) return;
  if (getSelection()?.isCollapsed === false) return;
  target.closest('tr[data-row]')?.querySelector<HTMLElement>('a:not([target])')?.click();
}

export function listenToRows() {
  for (const type of ['pointermove', 'keydown'])
    addEventListener(type, () => (touchedAt = performance.now()));
  addEventListener('click', openRow);
}

export interface Column<Row> {
  head: string;
  cell: (row: Row) => ComponentChildren;
  /** For example `num`, or `opt` to hide the column on a phone. */
  class?: string;
}

interface TableProps<Row> {
  rows: Row[];
  keyOf: (row: Row) => string | number;
  /** Columns that are false are left out. */
  columns: (Column<Row> | false)[];
}

/** A table whose rows become lists of names and values on a phone. */
export function Table<Row>({ rows, keyOf, columns }: TableProps<Row>) {
  const shown = columns.filter((column) => column !== false);
  return (
    <table class="records">
      <thead>
        <tr>
          {shown.map((column) => (
            <th key={column.head} class={column.class}>
              {column.head}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr key={keyOf(row)} data-row>
            {shown.map((column) => (
              <td key={column.head} class={column.class} data-head={column.head}>
                <div>{column.cell(row)}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

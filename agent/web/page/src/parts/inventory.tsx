// What the lists of volumes, secrets, domains and users share.
import type { ComponentChildren } from 'preact';
import type { Loaded } from '../api';
import { link, useAddress } from '../lib/address';
import { grouped, someNodes } from '../lib/format';
import { type Column, Command, Note, Placeholder, Table } from '../ui';

const ROWS_PER_PAGE = 200;

interface InventoryProps<Row> {
  list: Loaded<{ items: Row[]; missing?: string[] }>;
  keyOf: (row: Row) => string | number;
  columns: (Column<Row> | false)[];
  /** Stands in for a table without rows, together with the command `example`. */
  empty: ComponentChildren;
  example?: string;
}

/** A list of the agent as a table of bounded length, with what is missing from it. */
export function Inventory<Row>({ list: { data, error }, empty, example, ...table }: InventoryProps<Row>) {
  const shown = Number(useAddress().query.rows) || ROWS_PER_PAGE;
  if (!data) return <Placeholder error={error} />;
  const { items, missing = [] } = data;
  return (
    <>
      {error && <Placeholder error={error} />}
      {missing.length > 0 && <Note>No response from {someNodes(missing)}. This list may be incomplete.</Note>}
      {items.length > 0 ? <Table rows={items.slice(0, shown)} {...table} /> : <Note>{empty}</Note>}
      {items.length === 0 && example && (
        <div class="fix">
          <Command text={example} />
        </div>
      )}
      {items.length > shown && (
        <Note>
          <a class="quiet" href={link.with({ rows: shown + ROWS_PER_PAGE })}>
            and {grouped(items.length - shown)} more
          </a>
        </Note>
      )}
    </>
  );
}

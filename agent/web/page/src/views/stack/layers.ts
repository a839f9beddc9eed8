// Arranges services in columns, so that each dependency points from left to right.

/** By the name of each service, the names of those that it needs. */
export type Needs = Map<string, string[]>;

/** A place in a column. One without a name keeps room for a line that passes. */
export interface Slot {
  name?: string;
  column: number;
  /** Counted from the middle of the column. */
  row: number;
  sources: Slot[];
}

export interface Layout {
  columns: Slot[][];
  /** The slots of each dependency, from the service that waits to the one that it waits for. */
  lines: Slot[][];
}

function reachable(needs: Needs, start: string): Set<string> {
  const found = new Set(needs.get(start));
  // A set's iterator also visits what is added meanwhile.
  for (const name of found) for (const next of needs.get(name) ?? []) found.add(next);
  return found;
}

/** Leaves out cycles, and each dependency that follows from others. */
function direct(needs: Needs): Needs {
  const reach = new Map([...needs.keys()].map((name) => [name, reachable(needs, name)]));
  const leads = (from: string, to: string) => reach.get(from)?.has(to);
  const reduced: Needs = new Map();
  for (const [name, all] of needs) {
    const forward = all.filter((to) => !leads(to, name));
    const isImplied = (to: string) => forward.some((other) => other !== to && leads(other, to));
    reduced.set(
      name,
      forward.filter((to) => !isImplied(to)),
    );
  }
  return reduced;
}

/** Puts each slot near those that point to it, which avoids most crossings. */
function order(column: Slot[]) {
  const wanted = ({ sources }: Slot) =>
    sources.reduce((sum, { row }) => sum + row, 0) / (sources.length || 1);
  column.sort((a, b) => wanted(a) - wanted(b));
  column.forEach((slot, i) => (slot.row = i - (column.length - 1) / 2));
}

/** Services that have no part in any dependency are left out. */
export function layOut(all: Needs): Layout {
  const pairs = [...direct(all)].flatMap(([from, needed]) => needed.map((to) => ({ from, to })));
  const columns: Slot[][] = [];
  const named = new Map<string, Slot>();

  function add(column: number, name?: string): Slot {
    const slot = { name, column, row: 0, sources: [] };
    (columns[column] ??= []).push(slot);
    return slot;
  }

  function slotOf(name: string): Slot {
    const known = named.get(name);
    if (known) return known;
    const dependents = pairs.filter(({ to }) => to === name).map(({ from }) => slotOf(from).column);
    const slot = add(Math.max(-1, ...dependents) + 1, name);
    named.set(name, slot);
    return slot;
  }

  const lines = pairs.map(({ from, to }) => {
    const line = [slotOf(from)];
    const end = slotOf(to);
    for (let column = line[0].column + 1; column <= end.column; column++) {
      const next = column === end.column ? end : add(column);
      next.sources.push(line[line.length - 1]);
      line.push(next);
    }
    return line;
  });
  columns.forEach(order);
  return { columns, lines };
}

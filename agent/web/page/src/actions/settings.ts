// Turns new values for dotted keys into a JSON merge patch of the job's document.
import type { Schema } from '../api';
import { type Table, isTable, valueText } from '../lib/toml';

export type Setting = Schema<'JobSetting'>;

/** The argument of `covey set`. */
export const argumentOf = ({ key, value }: Setting) =>
  `${key}=${typeof value === 'string' ? value : valueText(value)}`;

const fieldOf = (table: unknown, key: string) =>
  isTable(table) && Object.hasOwn(table, key) ? table[key] : undefined;

/** A patch merges tables, whereas `covey set` replaces them. So the keys that are left out must be removed. */
function replacement(old: unknown, value: unknown): unknown {
  if (!isTable(old) || !isTable(value)) return value;
  const keys = Object.keys({ ...old, ...value });
  return Object.fromEntries(
    keys.map((key) => [key, replacement(fieldOf(old, key), fieldOf(value, key) ?? null)]),
  );
}

/** A fixed amount that becomes a range remains its bound. */
function rangeOf(key: string, fixed: unknown): Table {
  if (fixed === undefined || isTable(fixed)) return {};
  return key === 'count' ? { min: fixed, max: fixed } : { max: fixed };
}

function add(patch: Table, old: unknown, [key, ...inner]: string[], value: unknown): Table {
  const before = fieldOf(old, key);
  if (inner.length === 0) return { ...patch, [key]: replacement(before, value) };
  const begun = fieldOf(patch, key) ?? before;
  const table = isTable(begun) && begun !== before ? begun : rangeOf(key, begun);
  return { ...patch, [key]: add(table, before, inner, value) };
}

export function patchOf(document: unknown, settings: Setting[]): Table {
  return settings.reduce<Table>((patch, { key, value }) => add(patch, document, key.split('.'), value), {});
}

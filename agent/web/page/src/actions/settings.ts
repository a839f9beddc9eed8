// Turns the arguments of `covey set` into a JSON merge patch of the job's document.
import { type Table, isTable, parseValue } from '../lib/toml';

export interface Setting {
  keys: string[];
  value: unknown;
}

/** The page sees the values of `env` and `files` hidden, and so must not write them. An `override` has them too. */
const EXCLUDED_KEYS = ['env', 'files', 'override'];

export function settingOf(argument: string): Setting | null {
  const found = /^([a-z][a-z_]*(?:\.[a-z][a-z_]*)*)=(.+)$/.exec(argument);
  // A value in capitals is most likely a placeholder.
  if (!found || /^[A-Z_]+$/.test(found[2])) return null;
  const keys = found[1].split('.');
  const value = parseValue(found[2]);
  return value === undefined || keys.some((key) => EXCLUDED_KEYS.includes(key)) ? null : { keys, value };
}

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

function add(patch: Table, old: unknown, { keys: [key, ...inner], value }: Setting): Table {
  const before = fieldOf(old, key);
  if (inner.length === 0) return { ...patch, [key]: replacement(before, value) };
  const begun = fieldOf(patch, key) ?? before;
  const table = isTable(begun) && begun !== before ? begun : rangeOf(key, begun);
  return { ...patch, [key]: add(table, before, { keys: inner, value }) };
}

export function patchOf(document: unknown, settings: Setting[]): Table {
  return settings.reduce<Table>((patch, setting) => add(patch, document, setting), {});
}

// A job's JSON document as the TOML that people know from job files.

export type Table = Record<string, unknown>;

export function isTable(value: unknown): value is Table {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

const keyText = (key: string) => (/^[\w-]+$/.test(key) ? key : JSON.stringify(key));
const entriesOf = (table: Table) => Object.entries(table).filter(([, value]) => value != null);
const pairText = ([key, value]: [string, unknown]) => `${keyText(key)} = ${valueText(value)}`;

export function valueText(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(valueText).join(', ')}]`;
  if (isTable(value)) return `{ ${entriesOf(value).map(pairText).join(', ')} }`;
  return JSON.stringify(value);
}

/** `path` has the keys of the enclosing tables. */
export function toToml(table: Table, path: string[] = []): string {
  const entries = entriesOf(table).sort(([a], [b]) => Number(b === 'name') - Number(a === 'name'));
  const header = path.length > 0 ? [`[${path.map(keyText).join('.')}]`] : [];
  const pairs = entries.filter(([, value]) => !isTable(value)).map(pairText);
  const tables = entries.flatMap(([key, value]) => (isTable(value) ? toToml(value, [...path, key]) : []));
  return [[...header, ...pairs].join('\n'), ...tables].join('\n\n');
}

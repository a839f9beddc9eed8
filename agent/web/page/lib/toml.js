// Writes a job's JSON document as the TOML that people know from job files.

const isTable = value => typeof value === 'object' && !Array.isArray(value);
const keyText = key => (/^[\w-]+$/.test(key) ? key : JSON.stringify(key));
const entriesOf = table => Object.entries(table).filter(([, value]) => value != null);
const pairText = ([key, value]) => `${keyText(key)} = ${valueText(value)}`;

function valueText(value) {
  if (Array.isArray(value)) return `[${value.map(valueText).join(', ')}]`;
  if (value && isTable(value)) return `{ ${entriesOf(value).map(pairText).join(', ')} }`;
  return JSON.stringify(value);
}

/** `path` has the keys of the enclosing tables. */
export function toToml(table, path = []) {
  const entries = entriesOf(table).sort(([a], [b]) => (b === 'name') - (a === 'name'));
  const header = path.length > 0 ? [`[${path.map(keyText).join('.')}]`] : [];
  const pairs = entries.filter(([, value]) => !isTable(value)).map(pairText);
  const tables = entries.filter(([, value]) => isTable(value)).map(([key, value]) => toToml(value, [...path, key]));
  return [[...header, ...pairs].join('\n'), ...tables].join('\n\n');
}

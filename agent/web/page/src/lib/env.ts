// The names and values of variables.

export const VARIABLE_NAME = /^[\w.-]+$/;

const SKIPPED = /^(?:\s|#.*)*/;
const ASSIGNMENT = /^(?:export +)?([\w.-]+) *=/;
const DOUBLE_QUOTED = /^[ \t]*"((?:\\.|[^"\\])*)"[ \t]*(?=#|\n|$)/;
const SINGLE_QUOTED = /^[ \t]*'((?:\\.|[^'\\])*)'[ \t]*(?=#|\n|$)/;
const UNQUOTED = /^(?![ \t]*["']).*/;
const ESCAPES: Partial<Record<string, string>> = { n: '\n', r: '\r', t: '\t', '"': '"', '\\': '\\', $: '$' };

const unescaped = (text: string) =>
  text.replace(/\\(.)/g, (whole, letter: string) => ESCAPES[letter] ?? whole);

/** Reads the value at the start of `text`. A value in quotes can have several lines. */
function readValue(text: string): { value: string; length: number } | null {
  const double = DOUBLE_QUOTED.exec(text);
  if (double) return { value: unescaped(double[1]), length: double[0].length };
  const single = SINGLE_QUOTED.exec(text);
  if (single) return { value: single[1].replaceAll("\\'", "'"), length: single[0].length };
  const plain = UNQUOTED.exec(text);
  return plain && { value: plain[0].split(' #')[0].trim(), length: plain[0].length };
}

/** Reads the lines of a .env file, without expanding `$NAME`. Throws at the first line that is not valid. */
export function parseEnv(text: string): Map<string, string> {
  const values = new Map<string, string>();
  let rest = text.replace(SKIPPED, '');
  while (rest) {
    const start = ASSIGNMENT.exec(rest);
    const read = start && readValue(rest.slice(start[0].length));
    if (!read) {
      const line = text.slice(0, text.length - rest.length).split('\n').length;
      throw new Error(`line ${line} must be NAME=value, with any quotes closed`);
    }
    values.set(start[1], read.value);
    rest = rest.slice(start[0].length + read.length).replace(SKIPPED, '');
  }
  return values;
}

/** 128 random bits in hexadecimal, which needs no quoting in a URL or a shell. */
export function randomPassword(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

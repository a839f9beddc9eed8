// Names and commands as the user would type them.
import { currentUser } from '../api/session';
import { type JobName, jobOf } from './address';

/** A job, a task or a stack. */
export interface Target {
  owner: string;
  name: string;
  index?: number;
}

/** The name of a stack, job or task. The user's own have no owner in front. */
export function nameOf(item: JobName & { index?: number | string | null }): string {
  const owner = item.owner === currentUser() ? null : item.owner;
  return [owner, jobOf(item), item.index].filter((part) => part != null).join('/');
}

function quoted(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** A command that is safe to paste into a shell. */
export const covey = (...words: (string | number)[]) => ['covey', ...words.map(String).map(quoted)].join(' ');

const QUOTED = /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)/g;
const WORD = new RegExp(`(?:${QUOTED.source}|\\S)+`, 'g');

function unquoted(_: string, single?: string, double?: string, escaped?: string): string {
  return single ?? escaped ?? double?.replace(/\\(["\\$`])/g, '$1') ?? '';
}

/** The words of a command, as a shell splits them. */
export function wordsOf(text: string): string[] {
  return (text.match(WORD) ?? []).map((word) => word.replace(QUOTED, unquoted));
}

/** The parts of a command that are neither quoted nor escaped. */
export const outsideQuotes = (text: string) => text.replace(QUOTED, '');

export function byName<Item extends { name: string }>(items: Item[]): Item[] {
  return items.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
}

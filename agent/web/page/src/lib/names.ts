// Names and commands as the user would type them.
import { currentUser } from '../api/session';
import { type JobName, jobOf } from './address';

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

/** The words of a command, as a shell splits them. */
export function wordsOf(text: string): string[] {
  const words = text.match(/(?:'[^']*'|"[^"]*"|\\.|\S)+/g) ?? [];
  return words.map((word) => word.replace(/'([^']*)'|"([^"]*)"|\\(.)/g, '$1$2$3'));
}

export function byName<Item extends { name: string }>(items: Item[]): Item[] {
  return items.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
}

// Reads the commands that the cell suggests. They contain text from other users, so anything unusual is rejected.
import { currentUser } from '../api';

/** Characters without a meaning to the shell, and the quoting that covey itself writes. */
const WORD = /(?:[\w@%+=:,./-]|'[ -&(-~]*'|\\')+/g;
const NAME = '[a-z][a-z0-9-]*';
const TARGET = new RegExp(`^(?:(job|stack):)?(?:(${NAME})/)?(${NAME}(?:\\.\\d+)?)(?:/(\\d{1,9}))?$`);
const PLACEHOLDER = /(^|=)(ADDRESS(ES)?|AMOUNT|DURATION|FILE|IMAGE|KEY|NAME|NODE|SIZE|URL|USER|VALUE)$/;

/** The commands of a line that joins them with `&&`, each as its words after `covey`. Null for any other line. */
export function commandsOf(line: string): string[][] | null {
  const isPlain = /^w( w)*( && w( w)*)*$/.test(line.replace(WORD, 'w'));
  if (!isPlain) return null;
  const commands: string[][] = [[]];
  for (const word of line.match(new RegExp(`&&|${WORD.source}`, 'g')) ?? []) {
    if (word === '&&') commands.push([]);
    else commands.at(-1)?.push(word.replace(/'([^']*)'|\\(')/g, '$1$2'));
  }
  return commands.every(([program]) => program === 'covey') ? commands.map((words) => words.slice(1)) : null;
}

/** Whether the user has to replace the word, as in `task.memory=SIZE`. */
export const isPlaceholder = (word: string) => PLACEHOLDER.test(word);

export const isNodeName = (word = '') => /^[a-z][a-z0-9-]*$/i.test(word) && !isPlaceholder(word);

/** A job, a task or a stack. */
export interface Target {
  /** Present if the name begins with `job:` or `stack:`. */
  kind?: string;
  owner: string;
  name: string;
  index?: number;
}

export function targetOf(word = ''): Target | null {
  const found = TARGET.exec(word);
  if (!found) return null;
  const [, kind, owner = currentUser(), name, index] = found;
  return { kind, owner, name, index: index === undefined ? undefined : Number(index) };
}

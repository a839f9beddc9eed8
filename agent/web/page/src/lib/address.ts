// Addresses of the views. They are in the URL's fragment: `#/task/ann/web/0?range=1d`.
import { Observable, useObserved } from './observable';

export interface ViewProps {
  /** The segments after the view's name. */
  args: string[];
  query: Partial<Record<string, string>>;
}

export interface Address extends ViewProps {
  view: string;
}

type Scalar = string | number | boolean;
/** Parameters without a value are left out. */
export type Query = Record<string, Scalar | Scalar[] | null | undefined>;
/** Documents have a job's name in `job` or in `name`. */
export type JobName = { owner: string } & ({ job: string } | { name: string });
export type TaskName = JobName & { index: number | string };
export type TaskPath = { owner: string; job: string; index: number };

/** The parameters that name a task in a route. */
export const taskPath = ({ owner, job, index }: TaskPath) => ({ owner, name: job, index });

/** The pages of the top bar. `key` follows `g`. */
export const PAGES = [
  { view: 'cell', title: 'Cell', key: 'c' },
  { view: 'stacks', title: 'Stacks', key: 'a' },
  { view: 'jobs', title: 'Jobs', key: 'j' },
  { view: 'nodes', title: 'Nodes', key: 'n' },
  { view: 'events', title: 'Events', key: 'e' },
  { view: 'usage', title: 'Usage', key: 'u' },
  { view: 'sql', title: 'SQL', key: 's' },
  { view: 'updates', title: 'Updates', key: 'p' },
  { view: 'volumes', title: 'Volumes', key: 'v' },
  { view: 'secrets', title: 'Secrets', key: 'k' },
  { view: 'domains', title: 'Domains', key: 'o' },
  { view: 'users', title: 'Users', key: 'r' },
  { view: 'tokens', title: 'Tokens', key: 't' },
];

/** The list that each view of a single item belongs to. */
export const PARENTS: Partial<Record<string, string>> = {
  stack: 'stacks',
  new: 'stacks',
  job: 'jobs',
  task: 'jobs',
  deploy: 'jobs',
  edit: 'jobs',
  node: 'nodes',
  volume: 'volumes',
};

/** Returns the query string with its `?`, or an empty string. */
export function queryString(query: Query = {}): string {
  const parameters = new URLSearchParams();
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values ?? []].flat()) parameters.append(name, String(value));
  }
  const text = parameters.toString();
  return text && `?${text}`;
}

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function parse(hash: string): Address {
  const [path, query] = hash.slice(1).split('?');
  // In the path of a request, `.` and `..` would select another route.
  const segments = path
    .split('/')
    .map(decode)
    .filter((segment) => !/^\.*$/.test(segment));
  const [view = 'cell', ...args] = segments;
  return { view, args, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** The one-time code of a link that signs in, until it is used or dismissed. */
export const signInCode = new Observable<string | null>(null);
/** The one-time code of a link of `covey ui`. */
export const uiCode = new Observable<string | null>(null);

/** Moves a one-time code out of the address and the history, and returns to the address `back`. */
function takeCode(back: string): boolean {
  const found = /^#(signin|code)=(.+)/.exec(location.hash);
  if (!found) return false;
  history.replaceState(null, '', back || '#/');
  (found[1] === 'signin' ? signInCode : uiCode).set(found[2]);
  return true;
}

takeCode('#/');

export const address = new Observable(parse(location.hash));
export const useAddress = () => useObserved(address);

/** The address without its parameters. */
export const pathOf = (hash: string) => hash.split('?')[0];

addEventListener('hashchange', ({ oldURL }) => {
  const before = new URL(oldURL).hash;
  if (takeCode(before)) return;
  if (pathOf(before) !== pathOf(location.hash)) scrollTo(0, 0);
  address.set(parse(location.hash));
});

/** Goes to an address that `link` has built. `replace` adds no entry to the history, which suits filters. */
export function navigate(to: string, { replace = false } = {}) {
  if (replace) location.replace(to);
  else location.assign(to);
}

export const jobOf = (item: JobName) => ('job' in item ? item.job : item.name);

function to(segments: Scalar[], query?: Query): string {
  return `#/${segments.map(encodeURIComponent).join('/')}${queryString(query)}`;
}

export const link = {
  page: (view: string, query?: Query) => to([view], query),
  stack: ({ owner, name }: { owner: string; name: string }, tab?: string, query?: Query) =>
    to(['stack', owner, name, ...(tab ? [tab] : [])], query),
  job: (job: JobName, query?: Query) => to(['job', job.owner, jobOf(job)], query),
  task: (task: TaskName, query?: Query) => to(['task', task.owner, jobOf(task), task.index], query),
  volume: (task: TaskName, query?: Query) => to(['volume', task.owner, jobOf(task), task.index], query),
  node: (name: string) => to(['node', name]),
  edit: (kind: 'job' | 'stack', owner: string, name: string) => to(['edit', kind, owner, name]),
  /** The present address with other parameters. */
  with(changed: Query): string {
    const { view, args, query } = address.value;
    return to([view, ...args], { ...query, ...changed });
  },
  /** One level up: from a task to its job, and from there to the list. */
  up(): string {
    // A key can arrive before the event that updates `address`.
    const { view, args } = parse(location.hash);
    return view === 'task' ? to(['job', ...args.slice(0, 2)]) : to([PARENTS[view] ?? 'cell']);
  },
};

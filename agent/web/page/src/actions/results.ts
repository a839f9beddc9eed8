// What the search finds. The input is `[VERB] NAME[/INDEX] [VALUE]`.
import type { Schema } from '../api';
import { PAGES, link } from '../lib/address';
import { plural } from '../lib/format';
import { type Target, nameOf } from '../lib/names';
import { NODE_STATES } from '../parts/map';
import { jobLook } from '../parts/state';
import * as changes from './changes';

type Cell = Schema<'CellSummary'>;
type Job = Schema<'JobLine'>;

/** What can be searched. */
export interface Known {
  map: Cell['map'];
  jobs: Job[];
  stacks: Schema<'StackSummary'>[];
}

/** It has one of `href`, `change` and `whatIf`. */
export interface Result {
  name: string;
  hint: string;
  state?: string;
  href?: string;
  change?: changes.Change;
  whatIf?: string;
  job?: Job;
  /** The job, task or stack. */
  target?: Target;
}

const MAX_RESULTS = 9;
const JOB_NAME = /^[a-z][a-z0-9.-]*$/;

/** `value` is what follows the name. It fills the form of the change. */
type Verb =
  | {
      of: 'job' | 'job or task' | 'job or stack';
      change(target: Target, value: string, isJob: boolean): changes.Change;
    }
  | { of: 'node'; change(node: string, value: string): changes.Change };

const CONTROLS = ['trigger', 'pause', 'resume', 'promote', 'abort'] as const;
const CHANGES = new Map<string, Verb>([
  ['scale', { of: 'job', change: changes.scale }],
  ['restart', { of: 'job or task', change: changes.restart }],
  ['stop', { of: 'job or task', change: changes.stop }],
  ['start', { of: 'job or task', change: changes.start }],
  [
    'rollback',
    {
      of: 'job or stack',
      change: (target, value, isJob) =>
        changes.rollBack(target, isJob ? 'job' : 'stack', Number(value) || undefined),
    },
  ],
  ...CONTROLS.map((verb): [string, Verb] => [
    verb,
    { of: 'job', change: (job) => changes.control(verb, job) },
  ]),
  ['drain', { of: 'node', change: (node) => changes.drain(node) }],
  ['undrain', { of: 'node', change: changes.undrain }],
  ['label', { of: 'node', change: changes.label }],
  ['prune', { of: 'node', change: changes.pruneNode }],
]);
const ALL_VERBS = ['why', 'logs', 'whatif', ...CHANGES.keys()];

/** Lower is better: the whole name, its start, a part of it, then its letters in order. */
function distance(name: string, typed: string): number {
  const text = name.toLowerCase();
  const wanted = typed.toLowerCase();
  if (text === wanted) return 0;
  if (text.includes(wanted)) return text.startsWith(wanted) ? 1 : 2;
  let next = 0;
  for (const letter of text) if (letter === wanted[next]) next += 1;
  return next === wanted.length ? 3 : Infinity;
}

function best(places: Result[], typed: string): Result[] {
  return places
    .map((place) => ({ place, distance: distance(place.name, typed) }))
    .filter((found) => found.distance < Infinity)
    .sort((a, b) => a.distance - b.distance)
    .slice(0, MAX_RESULTS)
    .map((found) => found.place);
}

function jobPlaces({ jobs }: Known): Result[] {
  return [...new Map(jobs.map((job) => [nameOf(job), job]))].map(([name, job]) => ({
    name,
    job,
    target: { owner: job.owner, name: job.name },
    state: jobLook(job),
    hint: `job, ${job.ready} of ${job.count} ready`,
    href: link.job(job),
  }));
}

function stackPlaces({ stacks }: Known): Result[] {
  return stacks.map((stack) => ({
    name: nameOf(stack),
    target: { owner: stack.owner, name: stack.name },
    state: stack.state,
    hint: `stack, ${plural(stack.jobs.length, 'job')}`,
    href: link.stack(stack),
  }));
}

/** The task with this index, or the first tasks. */
function taskPlaces({ job }: Result, typedIndex?: string): Result[] {
  if (!job) return [];
  const indexes = typedIndex ? [Number(typedIndex)] : [...Array(MAX_RESULTS).keys()];
  return indexes
    .filter((index) => index < job.count)
    .map((index) => ({ owner: job.owner, name: job.name, index }))
    .map((task) => ({
      name: nameOf(task),
      target: task,
      state: 'info',
      hint: 'task',
      href: link.task(task),
    }));
}

function nodePlaces({ map }: Known): Result[] {
  return map.name.map((name, i) => ({
    name,
    state: NODE_STATES[map.state[i]],
    hint: `node, ${plural(map.tasks[i], 'task')}`,
    href: link.node(name),
  }));
}

function labelPlaces({ map }: Known): Result[] {
  const labels = map.racks.flatMap(({ zone, rack }) => [zone && `zone=${zone}`, rack && `rack=${rack}`]);
  return [...new Set(labels)].filter(Boolean).map((name) => ({ name, hint: 'all its nodes' }));
}

const PAGE_PLACES: Result[] = [...PAGES, { view: 'new', title: 'New stack' }].map(({ view, title }) => ({
  name: title,
  state: 'info',
  hint: 'page',
  href: link.page(view),
}));

/** What `verb` can apply to. */
function places(known: Known, verb: string, typed: string): Result[] {
  const of = CHANGES.get(verb)?.of;
  if (verb === 'whatif') return best([...labelPlaces(known), ...nodePlaces(known)], typed);
  if (of === 'node') return best(nodePlaces(known), typed);
  const [, name = '', index] = /^(.*?)(?:\/(\d*))?$/s.exec(typed) ?? [];
  const jobs = best(jobPlaces(known), name);
  if (index !== undefined || verb === 'logs') return jobs.flatMap((job) => taskPlaces(job, index));
  if (verb === 'why' || of === 'job or stack') return best([...stackPlaces(known), ...jobs], typed);
  if (verb) return jobs;
  if (!typed) return [...jobs.filter(({ job }) => job?.troubled), ...PAGE_PLACES];
  return best([...stackPlaces(known), ...jobs, ...PAGE_PLACES, ...nodePlaces(known)], typed);
}

function withVerb(verb: string, place: Result, args: string[]): Result[] {
  const result = { name: [verb, place.name, ...args].join(' '), hint: place.hint };
  if (verb === 'whatif') return [{ ...result, whatIf: place.name }];
  const known = CHANGES.get(verb);
  if (!known) return [{ ...place, ...result }];
  const { target, job } = place;
  const value = args.join(' ');
  const suits =
    target && JOB_NAME.test(target.name) && (target.index === undefined || known.of === 'job or task');
  const change =
    known.of === 'node'
      ? known.change(place.name, value)
      : suits && known.change(target, value, job !== undefined);
  // A word that the change has no place for must not be ignored.
  return change && change.isAllowed && (!value || change.form || verb === 'rollback')
    ? [{ ...result, change }]
    : [];
}

const wordsFromVerb = (input: string) => input.split(/\s+/).filter(Boolean);

/** The part of the input that may be the name of a job. */
export const jobNameIn = (input: string) =>
  (wordsFromVerb(input).slice(0, 2).at(-1) ?? '').replace(/\/\d*$/, '');

export function resultsOf(known: Known, input: string): Result[] {
  const [first = '', ...rest] = wordsFromVerb(input);
  const [name = '', ...args] = rest;
  const found = places(known, '', [first, ...rest].join(' '));
  const commands = ALL_VERBS.filter((verb) => first && verb.startsWith(first.toLowerCase())).flatMap((verb) =>
    places(known, verb, name).flatMap((place) => withVerb(verb, place, args)),
  );
  const offered =
    first && found[0]?.job ? ['restart', 'scale'].flatMap((verb) => withVerb(verb, found[0], [])) : [];
  return [...found, ...commands, ...offered].slice(0, MAX_RESULTS);
}

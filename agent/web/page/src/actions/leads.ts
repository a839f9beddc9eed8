// Where a suggested command leads on the page: to a change, a form, a dialog or a view.
import { type Schema, currentUser, mayChange, mayRead } from '../api';
import { link } from '../lib/address';
import type { Subject } from '../lib/events';
import { stepsOf } from './commands';
import { type Target, commandsOf, isNodeName, isPlaceholder, targetOf } from './words';

export type Lead =
  | { to: 'change'; command: string }
  | { to: 'view'; label: string; href: string }
  | { to: 'log'; of: Target; previous?: boolean }
  | { to: 'versions' | 'secret'; of: Target }
  | { to: 'events'; of: Subject }
  | { to: 'doctor' };

/** The names, as `OWNER/NAME`, that stand for a stack rather than a job. */
export function stackNames({ stacks, jobs }: Schema<'CellSummary'>): string[] {
  const isJob = (owner: string, name: string) => jobs.some((job) => job.owner === owner && job.name === name);
  return stacks.filter(({ owner, name }) => !isJob(owner, name)).map(({ owner, name }) => `${owner}/${name}`);
}

export const view = (label: string, href: string): Lead => ({ to: 'view', label, href });

export const logOf = (of: Target, previous?: boolean): Lead | null =>
  mayRead(of.owner) ? { to: 'log', of, previous } : null;

export function eventsOf({ owner, name, index }: Target): Lead {
  return { to: 'events', of: { owner, job: name, index } };
}

function subjectLead(label: string, target: Target): Lead {
  const { index } = target;
  return view(label, index === undefined ? link.job(target) : link.task({ ...target, index }));
}

/** Commands whose arguments do not matter. */
const PAGES: Record<string, Lead> = {
  'cell doctor': { to: 'doctor' },
  'node ls': view('Show the nodes', link.page('nodes')),
  'report advise': view('Show the usage', link.page('usage')),
  'report top': view('Show the usage', link.page('usage')),
  'secret ls': view('Show the secrets', link.page('secrets')),
  'task ls': view('Show the jobs', link.page('jobs', { show: 'troubled' })),
  'user quota': view('Show the quotas', link.page('users')),
  'volume ls': view('Show the volumes', link.page('volumes')),
};

/** For commands such as `covey why NAME`. */
function leadOfVerb([verb, ...args]: string[], stacks: string[]): Lead | null {
  const target = targetOf(args.find((arg) => !arg.startsWith('-')));
  if (!target) return null;
  const isStack = target.kind ? target.kind === 'stack' : stacks.includes(`${target.owner}/${target.name}`);
  if (isStack && ['logs', 'why', 'ps', 'show'].includes(verb))
    return view('Show the stack', link.stack(target));
  if (verb === 'logs') return logOf(target, args.includes('--previous'));
  if (verb === 'why') return subjectLead('Show why', target);
  if (verb === 'show' || verb === 'ps') return subjectLead('Show the job', target);
  // The dialog of a change cannot set every key, but the editor can.
  const isEditable = verb === 'set' && mayChange(target.owner);
  return isEditable ? view('Edit the job', link.edit('job', target.owner, target.name)) : null;
}

function leadOfEvents(args: string[]): Lead {
  if (args[0] === '--about' && isNodeName(args[1])) return { to: 'events', of: { node: args[1] } };
  const target = targetOf(args[0]);
  return target ? eventsOf(target) : view('Show the events', link.page('events'));
}

/** For commands such as `covey stack show NAME`. */
function leadOfNoun([noun, verb, ...args]: string[]): Lead | null {
  const command = `${noun} ${verb}`;
  if (Object.hasOwn(PAGES, command)) return PAGES[command];
  if (command === 'report events') return leadOfEvents(args);
  if (noun === 'node') return isNodeName(args[0]) ? view('Show the node', link.node(args[0])) : null;
  const target = targetOf(
    noun === 'env' && args.includes('--stack') ? args[args.indexOf('--stack') + 1] : args[0],
  );
  if (!target) return null;
  if (noun === 'env') return view('Set the variables', link.stack(target, 'variables'));
  if (noun === 'volume') {
    const label = ['backup', 'backups', 'restore'].includes(verb) ? 'Show the backups' : 'Show the volume';
    return view(label, link.volume({ ...target, index: target.index ?? 0 }));
  }
  if (command === 'stack show') return view('Show the stack', link.stack(target));
  if (command === 'stack history') return view('Show the releases', link.stack(target, 'releases'));
  return command === 'job history' ? { to: 'versions', of: target } : null;
}

function leadOfSecret(command: string): Lead | null {
  const found = /^covey secret set (?:([a-z][a-z0-9-]*)\/)?(\w[\w.-]*)(?: < FILE)?$/.exec(command);
  if (!found) return null;
  const [, owner = currentUser(), name] = found;
  return mayChange(owner) ? { to: 'secret', of: { owner, name } } : null;
}

/** Null if the command needs a shell, or the user may not run it. `stacks` is from `stackNames`. */
export function leadOf(command: string, stacks: string[]): Lead | null {
  const steps = stepsOf(command);
  if (steps?.every((step) => step.prepare || step.args.some(isPlaceholder))) return { to: 'change', command };
  const [words, ...others] = commandsOf(command) ?? [];
  if (!words) return leadOfSecret(command);
  if (others.length > 0) return null;
  return leadOfSecret(command) ?? leadOfNoun(words) ?? leadOfVerb(words, stacks);
}

// Where a fix leads on the page: to a change, a form, a dialog or a view.
import { type Schema, mayChange, mayRead } from '../api';
import { link } from '../lib/address';
import type { Subject } from '../lib/events';
import type { Target } from '../lib/names';
import * as changes from './changes';

type Action = Schema<'FixAction'>;

export type Lead =
  | { to: 'change'; changes: changes.Change[] }
  | { to: 'view'; label: string; href: string }
  | { to: 'log'; of: Target; previous?: boolean }
  | { to: 'versions' | 'secret'; of: Target }
  | { to: 'events'; of: Subject }
  | { to: 'doctor' };

export const view = (label: string, href: string): Lead => ({ to: 'view', label, href });

export const logOf = (of: Target, previous?: boolean): Lead | null =>
  mayRead(of.owner) ? { to: 'log', of, previous } : null;

export function eventsOf({ owner, name, index }: Target): Lead {
  return { to: 'events', of: { owner, job: name, index } };
}

const apply = (change: changes.Change): Lead | null =>
  change.isAllowed ? { to: 'change', changes: [change] } : null;

function subjectLead(label: string, target: Target): Lead {
  const { index } = target;
  return view(label, index === undefined ? link.job(target) : link.task({ ...target, index }));
}

const volumeLead = (label: string) => (target: Target) =>
  view(label, link.volume({ ...target, index: target.index ?? 0 }));

const OF_JOB: Record<Schema<'JobVerb'>, (target: Target) => Lead | null> = {
  why: (target) => subjectLead('Show why', target),
  show: (target) => subjectLead('Show the job', target),
  logs: (target) => logOf(target),
  previous_logs: (target) => logOf(target, true),
  events: eventsOf,
  history: (of) => ({ to: 'versions', of }),
  start: (target) => apply(changes.start(target)),
  stop: (target) => apply(changes.stop(target)),
  restart: (target) => apply(changes.restart(target)),
  restart_failed: (job) => apply(changes.restartFailed(job)),
  resume: (job) => apply(changes.control('resume', job)),
  promote: (job) => apply(changes.control('promote', job)),
  abort: (job) => apply(changes.control('abort', job)),
  show_stack: (stack) => view('Show the stack', link.stack(stack)),
  stack_history: (stack) => view('Show the releases', link.stack(stack, 'releases')),
  back_up: volumeLead('Show the backups'),
  restore: volumeLead('Show the backups'),
  move_volumes: volumeLead('Show the volume'),
  promote_volumes: volumeLead('Show the volume'),
  verify_volumes: volumeLead('Show the volume'),
  start_empty: volumeLead('Show the volume'),
  rename_volumes: volumeLead('Show the volume'),
  remove_volumes: volumeLead('Show the volume'),
};

const OF_NODE: Record<Schema<'NodeVerb'>, (node: string) => Lead | null> = {
  events: (node) => ({ to: 'events', of: { node } }),
  undrain: (node) => apply(changes.undrain(node)),
  prune: (node) => apply(changes.pruneNode(node)),
  remove: (node) => view('Show the node', link.node(node)),
};

const OF_CELL: Record<Schema<'CellVerb'>, () => Lead | null> = {
  doctor: () => ({ to: 'doctor' }),
  thaw: () => apply(changes.thaw()),
  prune_images: () => apply(changes.pruneImages()),
  advise: () => view('Show the usage', link.page('usage')),
  list_tasks: () => view('Show the jobs', link.page('jobs', { show: 'troubled' })),
  list_volumes: () => view('Show the volumes', link.page('volumes')),
  list_quotas: () => view('Show the quotas', link.page('users')),
};

function leadOfAction(action: Action): Lead | null {
  switch (action.action) {
    case 'job':
      return OF_JOB[action.verb]({ ...action.job, index: action.index ?? undefined });
    case 'node':
      return OF_NODE[action.verb](action.node);
    case 'cell':
      return OF_CELL[action.verb]();
    case 'scale':
      return apply(changes.scale(action.job, action.count));
    case 'set':
      // The page sees the values of `env` and `files` hidden, and a patch would write a whole `override` with them.
      if (action.values.some(({ key }) => key.startsWith('override.')))
        return mayChange(action.job.owner)
          ? view('Edit the job', link.edit('job', action.job.owner, action.job.name))
          : null;
      return apply(changes.set(action.job, action.values, action.again));
    case 'roll_back':
      return apply(changes.rollBack(action.job, action.is_stack ? 'stack' : 'job', action.to ?? undefined));
    case 'set_secret':
      return mayChange(action.secret.owner) ? { to: 'secret', of: action.secret } : null;
    case 'drain':
      return apply(changes.drain(action.node, action.deadline_minutes));
    case 'label':
      // The form separates labels with spaces.
      if (action.labels.some((pair) => /\s/.test(pair))) return null;
      return apply(changes.label(action.node, action.labels.join(' ')));
    case 'shell':
      return null;
  }
}

/** Null if the fix needs a shell, or the user may not apply it. */
export function leadOf({ actions }: Schema<'Fix'>): Lead | null {
  const leads = actions.map(leadOfAction);
  if (leads.length <= 1) return leads.at(0) ?? null;
  if (!leads.every((lead) => lead?.to === 'change')) return null;
  return { to: 'change', changes: leads.flatMap((lead) => lead.changes) };
}

// The commands that the page can carry out. A button holds only the text of its command, and the request is derived
// from that text, so the two cannot differ.
import { plural } from '../lib/format.js';
import { SUMMARY, api, jobOverviewPath, nodeOverviewPath, session } from './api.js';
import { live, polled } from './store.js';

const RIGHTS_INTERVAL_MS = 60_000;

/** The name of a job or task as the user would type it. */
export function nameOf({ owner, job, name, index }) {
  return [owner === session.user ? null : owner, job ?? name, index].filter(part => part != null).join('/');
}

const quoted = word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${String(word).replaceAll("'", "'\\''")}'`);

/** A command that is safe to paste into a shell. */
export const covey = (...words) => ['covey', ...words.map(quoted)].join(' ');

/** The words of a command, as a shell splits them. */
export function wordsOf(text) {
  return (text.match(/(?:'[^']*'|\\.|\S)+/g) ?? []).map(word => word.replace(/'([^']*)'|\\(.)/g, '$1$2'));
}

// These turn the arguments after the job or node into the request's body, or into null if they are not valid.
const nothing = args => (args.length === 0 ? {} : null);
const number = field => args => (/^\d{1,9}$/.test(args.join(' ')) ? { [field]: Number(args[0]) } : null);

function pairs(args, pattern) {
  const found = args.map(arg => pattern.exec(arg));
  if (args.length === 0 || found.includes(null)) return null;
  return Object.fromEntries(found.map(([, key, value]) => [key, value ?? null]));
}

function labels(args) {
  const found = pairs(args, /^([^=]+)(?:=(.*)|-)$/);
  return found && { labels: found };
}

function affected(job, { index }) {
  if (job.schedule) return 'The schedule and its runs';
  const some = index == null ? plural(job.count, job.kind === 'alloc' ? 'alloc' : 'task') : `Task ${index}`;
  return job.kind === 'alloc' ? `${some}, with the tasks inside,` : some;
}

function rollbackEffect({ update, versions, version }, { body }) {
  if (update?.verbs.includes('abort') && !body.to) return VERBS.abort.effect({ update });
  return `All tasks go from v${version} back to ${body.to ? `v${body.to}` : 'the last version that ran before'}, `
    + `without stages. The newest version changed: ${versions[0]?.changed || 'nothing'}.`;
}

/**
 * By verb: `of` is what it applies to (a job by default; `task`: a job or one task), `route` the end of its path,
 * `input` the label of its arguments. `effect(overview, command)` says what the dry run does not show.
 * `noun` precedes the verb on the command line.
 */
export const VERBS = {
  scale: {
    body: number('count'),
    input: 'Number of tasks',
    checksVersion: true,
    effect: ({ scaling }) => scaling && 'This pins the count. The job keeps its range, but stops following its load.',
  },
  set: {
    route: 'limits',
    body: args => pairs(args, /^task\.(cpu|memory)=(.+)$/),
    input: 'Limits',
    example: 'task.cpu=0.5 task.memory=1GiB',
    checksVersion: true,
  },
  restart: {
    of: 'task',
    effect: (job, command) => `${affected(job, command)} will start again, within the job's max_unavailable.`,
  },
  stop: { of: 'task', effect: (job, command) => `${affected(job, command)} will end, and stay stopped.` },
  start: { of: 'task', lacksDryRun: true, effect: (job, command) => `${affected(job, command)} will start again.` },
  trigger: { noun: 'job', effect: () => 'One more run starts now. The schedule stays as it is.' },
  pause: {
    noun: 'job',
    effect: ({ schedule }) => `The ${schedule ? 'schedule starts no run' : 'update changes no further task'} `
      + 'until somebody resumes it.',
  },
  resume: {
    noun: 'job',
    effect: ({ schedule }) => (schedule
      ? 'The schedule continues with its next time.'
      : 'The update continues with its present stage.'),
  },
  promote: {
    noun: 'job',
    effect: ({ update, count }) => update && `The present stage counts as complete, and the next one begins. `
      + `${plural(count - update.released, 'task')} still to go from v${update.from} to v${update.to}.`,
  },
  abort: {
    noun: 'job',
    effect: ({ update }) => update && `${plural(update.released, 'task')} will roll back to v${update.from}.`,
  },
  rollback: { body: args => nothing(args) ?? number('to')(args), effect: rollbackEffect },
  drain: { noun: 'node', of: 'node' },
  undrain: {
    noun: 'node',
    of: 'node',
    effect: ({ node }) => `${node.name} takes new tasks again. Tasks may move to it to restore their spread.`,
  },
  label: {
    noun: 'node',
    of: 'node',
    route: 'labels',
    body: labels,
    input: 'Labels',
    example: 'KEY=VALUE sets one, KEY- removes it',
    effect: ({ node }) => `Waiting tasks can start on ${node.name} if its labels then suit them.`,
  },
};

/** `covey scale JOB auto`, which has a route of its own. */
const UNPIN = {
  ...VERBS.scale,
  route: 'autoscale',
  body: () => ({}),
  lacksDryRun: true,
  effect: () => 'The count will follow the load again.',
};

/** The command for one of `VERBS`, with the noun that it is under. */
export const commandFor = (name, ...args) => covey(...[VERBS[name].noun, name].filter(Boolean), ...args);

/** The request for a command. Null: the page cannot do it. `body` is null if the arguments are not valid. */
export function parseCommand(text) {
  const [program, ...words] = wordsOf(text);
  const noun = ['job', 'node'].includes(words[0]) ? words.shift() : undefined;
  const [name, target, ...args] = words;
  if (program !== 'covey' || !Object.hasOwn(VERBS, name) || VERBS[name].noun !== noun || !target) return null;
  const verb = name === 'scale' && args.join(' ') === 'auto' ? UNPIN : VERBS[name];
  const route = verb.route ?? name;
  const body = (verb.body ?? nothing)(args);
  const command = { text: commandFor(name, target, ...args), name, verb, target, args, body };
  if (verb.of === 'node') {
    return { ...command, path: api(['nodes', target, route]), overview: nodeOverviewPath(target) };
  }
  const [, owner = session.user, job, index] = /^(?:([^/]+)\/)??([^/]+)(?:\/(\d+))?$/.exec(target) ?? [];
  if (!job || (index && verb.of !== 'task')) return null;
  const path = api(['jobs', owner, job, ...(index ? ['tasks', index] : []), route]);
  return { ...command, owner, index, path, overview: jobOverviewPath(owner, job) };
}

const users = () => polled(api(['users']), RIGHTS_INTERVAL_MS).data?.items;
const ownUser = () => users()?.find(({ name }) => name === session.user);

/** Whether to request an owner's logs, job files and backups. Each denied request would go into the audit log. */
export function mayRead(owner) {
  if (owner === session.user) return true;
  if (!users()) return false;
  const user = ownUser();
  return user?.role !== 'user' || [`jobs:${owner}`, 'admin.jobs', 'read.jobs'].some(right => user.grants.includes(right));
}

/** Why the command would be refused, or null. This only disables buttons: the agent checks each request. */
export function refusal({ owner }) {
  const { data, error } = live(SUMMARY);
  if (session.read_only) return 'This session may only read. Run covey ui without --read-only.';
  if (error) return 'The agent does not answer.';
  if (data.stale) return 'Nothing can be changed while the cell has no placer.';
  if (owner === session.user) return null;
  const user = ownUser();
  if (user?.role !== 'user') return null;
  if (!owner) return 'This needs the role admin. An admin gives it: covey user add NAME --admin';
  const right = `jobs:${owner}`;
  if (user.grants.includes(right) || user.grants.includes('admin.jobs')) return null;
  return `This needs the right ${right}. An admin gives it: ${covey('user', 'grant', user.name, right)}`;
}

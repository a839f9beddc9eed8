// The commands that the page can carry out. A button holds only the text of its command, and the request is derived
// from that text, so the two cannot differ.
import { mayChange } from '../api';
import { covey } from '../lib/names';
import * as plans from './plans';
import { settingOf } from './settings';
import { type Target, commandsOf, isNodeName, isPlaceholder, targetOf } from './words';

type Prepare = () => Promise<plans.Plan>;
/** Returns null if the arguments after the subject are not valid. */
type Reader<Subject> = (subject: Subject, args: string[]) => Prepare | null;

type Verb = {
  /** The label of a button that applies the command as a fix. */
  label: string;
  /** Lets the user type the arguments. */
  input?: { label: string; expected: string };
} & (
  | { of: 'job' | 'job or task' | 'job or stack'; read: Reader<Target> }
  | { of: 'node' | 'cell'; read: Reader<string> }
);

const DURATION_UNITS: Record<string, number> = { s: 1000, m: 60_000, h: 3_600_000 };

const numberOf = (args: string[]) => (/^\d{1,9}$/.test(args.join(' ')) ? Number(args[0]) : null);

function withoutArguments<Subject>(plan: (subject: Subject) => Promise<plans.Plan>): Reader<Subject> {
  return (subject, args) => (args.length === 0 ? () => plan(subject) : null);
}

function control(verb: plans.Control, label: string): Verb {
  return { of: 'job', label, read: withoutArguments((job) => plans.control(verb, job)) };
}

const readScale: Reader<Target> = (job, args) => {
  if (args.join(' ') === 'auto') return () => plans.autoscale(job);
  const count = numberOf(args);
  return count === null ? null : () => plans.scale(job, count);
};

const readSet: Reader<Target> = (job, args) => {
  const settings = args.filter((arg) => arg !== '--again').map(settingOf);
  const isValid = settings.length > 0 && settings.every((setting) => setting !== null);
  return isValid ? () => plans.set(job, settings, args.includes('--again')) : null;
};

const readRestart: Reader<Target> = (target, args) => {
  if (args.length === 0) return () => plans.restartOrStop('restart', target);
  return args.join(' ') === '--failed' && target.index === undefined
    ? () => plans.restartFailed(target)
    : null;
};

const readRollback: Reader<Target> = (target, args) => {
  const to = args.length === 0 ? undefined : numberOf(args);
  return to === null ? null : () => plans.rollBack(target, to);
};

const readDrain: Reader<string> = (node, args) => {
  if (args.length === 0) return () => plans.drain(node);
  const deadline = /^--deadline (\d{1,6})([smh])$/.exec(args.join(' '));
  return deadline && (() => plans.drain(node, Number(deadline[1]) * DURATION_UNITS[deadline[2]]));
};

const readLabels: Reader<string> = (node, args) => {
  const pairs = args.map((arg) => /^(\w[\w./-]*)(?:=(.*)|-)$/.exec(arg));
  if (pairs.length === 0 || !pairs.every((pair) => pair !== null)) return null;
  return () => plans.label(node, Object.fromEntries(pairs.map(([, key, value]) => [key, value ?? null])));
};

/** By the words that precede the subject. */
export const VERBS: Record<string, Verb> = {
  scale: {
    of: 'job',
    label: 'Scale',
    input: { label: 'Number of tasks', expected: 'a number' },
    read: readScale,
  },
  set: {
    of: 'job',
    label: 'Change the job',
    input: { label: 'Values', expected: 'values such as task.cpu=0.5 task.memory=1GiB' },
    read: readSet,
  },
  restart: { of: 'job or task', label: 'Restart', read: readRestart },
  stop: { of: 'job or task', label: 'Stop', read: withoutArguments((it) => plans.restartOrStop('stop', it)) },
  start: { of: 'job or task', label: 'Start', read: withoutArguments(plans.start) },
  rollback: { of: 'job or stack', label: 'Roll back', read: readRollback },
  'job trigger': control('trigger', 'Run now'),
  'job pause': control('pause', 'Pause'),
  'job resume': control('resume', 'Resume'),
  'job promote': control('promote', 'Promote'),
  'job abort': control('abort', 'Abort'),
  'node drain': { of: 'node', label: 'Drain', read: readDrain },
  'node undrain': { of: 'node', label: 'Undrain', read: withoutArguments(plans.undrain) },
  'node label': {
    of: 'node',
    label: 'Label the node',
    input: { label: 'Labels', expected: 'KEY=VALUE to set a label, or KEY- to remove it' },
    read: readLabels,
  },
  'node prune': { of: 'node', label: 'Prune', read: withoutArguments(plans.pruneNode) },
  'image prune': { of: 'cell', label: 'Prune images', read: withoutArguments(plans.pruneImages) },
  'cell thaw': { of: 'cell', label: 'Thaw', read: withoutArguments(plans.thaw) },
};

/** One command. */
export interface Step {
  text: string;
  verb: Verb;
  /** The verb's words, and the subject. */
  head: string[];
  subject: string;
  args: string[];
  isAllowed: boolean;
  /** Null if the arguments are not valid, or have a placeholder. */
  prepare: Prepare | null;
}

function suits(target: Target, { of }: Verb): boolean {
  return (
    (target.index === undefined || of === 'job or task') && (target.kind !== 'stack' || of === 'job or stack')
  );
}

/** Takes the words after `covey`. Null: the page cannot do it. */
export function stepOf(words: string[]): Step | null {
  const name = Object.keys(VERBS).find((name) => name.split(' ').every((word, i) => word === words[i]));
  if (!name) return null;
  const verb = VERBS[name];
  const head = words.slice(0, name.split(' ').length + (verb.of === 'cell' ? 0 : 1));
  const subject = head[name.split(' ').length] ?? '';
  const args = words.slice(head.length);
  const step = (prepare: Prepare | null, owner?: string): Step => ({
    text: covey(...words),
    verb,
    head,
    subject,
    args,
    isAllowed: mayChange(owner),
    prepare: args.some(isPlaceholder) ? null : prepare,
  });
  switch (verb.of) {
    case 'cell':
      return step(verb.read('', args));
    case 'node':
      return isNodeName(subject) ? step(verb.read(subject, args)) : null;
    default: {
      const target = targetOf(subject);
      return target && suits(target, verb) ? step(verb.read(target, args), target.owner) : null;
    }
  }
}

/** The steps of a command line, if the page can carry out all of them, and the user may. */
export function stepsOf(line: string): Step[] | null {
  const steps = commandsOf(line)?.map(stepOf);
  if (!steps?.every((step) => step !== null) || !steps.every((step) => step.isAllowed)) return null;
  // The user can complete the arguments of a single command in its dialog.
  const isUsable = steps.every((step) => step.prepare) || (steps.length === 1 && steps[0].verb.input);
  return isUsable ? steps : null;
}

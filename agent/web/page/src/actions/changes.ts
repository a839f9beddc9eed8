// The changes that the page can make. Each gives the equal command and the request from the same values, so the two cannot differ.
import { type Schema, mayChange } from '../api';
import { type Target, nameOf } from '../lib/names';
import * as plans from './plans';
import { argumentOf } from './settings';

type Setting = Schema<'JobSetting'>;

/** A change with all its values. */
export interface Step {
  /** The equal command, without `covey`. */
  words: (string | number)[];
  prepare(): Promise<plans.Plan>;
}

export interface Change {
  /** The label of a button that applies it. */
  label: string;
  /** The name of the job, task, stack or node. */
  subject?: string;
  isAllowed: boolean;
  /** The values that the user can type, with a description of a valid input. */
  form?: { fields: { label: string; initial: string }[]; expected: string };
  /** Takes one text for each field. Null if they are not valid. */
  complete(texts: string[]): Step | null;
}

function ofJob(label: string, target: Target, complete: Change['complete'], form?: Change['form']): Change {
  return { label, subject: nameOf(target), isAllowed: mayChange(target.owner), complete, form };
}

/** A change without a form. `verb` and `options` surround the name in the command. */
function fixed(
  label: string,
  verb: string[],
  target: Target,
  prepare: Step['prepare'],
  ...options: string[]
) {
  return ofJob(label, target, () => ({ words: [...verb, nameOf(target), ...options], prepare }));
}

function ofCell(label: string, words: string[], prepare: Step['prepare'], subject?: string): Change {
  return { label, subject, isAllowed: mayChange(), complete: () => ({ words, prepare }) };
}

export const start = (target: Target) => fixed('Start', ['start'], target, () => plans.start(target));

export const stop = (target: Target) =>
  fixed('Stop', ['stop'], target, () => plans.restartOrStop('stop', target));

export const restart = (target: Target) =>
  fixed('Restart', ['restart'], target, () => plans.restartOrStop('restart', target));

export const restartFailed = (job: Target) =>
  fixed('Restart', ['restart'], job, () => plans.restartFailed(job), '--failed');

export const autoscale = (job: Target) =>
  fixed('Autoscale', ['scale'], job, () => plans.autoscale(job), 'auto');

const CONTROL_LABELS = {
  trigger: 'Run now',
  pause: 'Pause',
  resume: 'Resume',
  promote: 'Promote',
  abort: 'Abort',
};

export const control = (verb: plans.Control, job: Target) =>
  fixed(CONTROL_LABELS[verb], ['job', verb], job, () => plans.control(verb, job));

export function scale(job: Target, count: number | string): Change {
  function complete([text]: string[]): Step | null {
    if (!/^\d{1,9}$/.test(text)) return null;
    return { words: ['scale', nameOf(job), text], prepare: () => plans.scale(job, Number(text)) };
  }
  const fields = [{ label: 'Number of tasks', initial: String(count) }];
  return ofJob('Scale', job, complete, { fields, expected: 'a number' });
}

/** The user types the values that are null. Those that stay empty are left out. */
export function set(job: Target, given: Setting[], again = false): Change {
  const open = given.filter(({ value }) => value === null);
  function complete(texts: string[]): Step | null {
    const typed = open.map(({ key }, i) => ({ key, value: texts[i] })).filter(({ value }) => value !== '');
    const settings = [...given.filter(({ value }) => value !== null), ...typed];
    if (settings.length === 0) return null;
    const words = ['set', nameOf(job), ...settings.map(argumentOf), ...(again ? ['--again'] : [])];
    return { words, prepare: () => plans.set(job, settings, again) };
  }
  const fields = open.map(({ key }) => ({ label: key, initial: '' }));
  return ofJob('Change the job', job, complete, { fields, expected: 'a new value, as in a job file' });
}

export function rollBack(target: Target, kind: 'job' | 'stack', to?: number): Change {
  const prepare = () => (kind === 'job' ? plans.rollBackJob : plans.rollBackStack)(target, to);
  const words = ['rollback', `${kind}:${nameOf(target)}`, ...(to === undefined ? [] : [to])];
  return ofJob('Roll back', target, () => ({ words, prepare }));
}

export function drain(node: string, minutes?: number): Change {
  const deadline = minutes ? ['--deadline', `${minutes}m`] : [];
  return ofCell(
    'Drain',
    ['node', 'drain', node, ...deadline],
    () => plans.drain(node, minutes && minutes * 60_000),
    node,
  );
}

export const undrain = (node: string) =>
  ofCell('Undrain', ['node', 'undrain', node], () => plans.undrain(node), node);

export const pruneNode = (node: string) =>
  ofCell('Prune', ['node', 'prune', node], () => plans.pruneNode(node), node);

export const pruneImages = () => ofCell('Prune images', ['image', 'prune'], plans.pruneImages);

export const thaw = () => ofCell('Thaw', ['cell', 'thaw'], plans.thaw);

export function label(node: string, initial = ''): Change {
  function complete([text]: string[]): Step | null {
    const words = text.split(/\s+/);
    const pairs = words.map((word) => /^(\w[\w./-]*)(?:=(.*)|-)$/.exec(word));
    if (!pairs.every((pair) => pair !== null)) return null;
    const labels = Object.fromEntries(pairs.map(([, key, value]) => [key, value ?? null]));
    return { words: ['node', 'label', node, ...words], prepare: () => plans.label(node, labels) };
  }
  const form = {
    fields: [{ label: 'Labels', initial }],
    expected: 'KEY=VALUE to set a label, or KEY- to remove it',
  };
  return { label: 'Label the node', subject: node, isAllowed: mayChange(), complete, form };
}

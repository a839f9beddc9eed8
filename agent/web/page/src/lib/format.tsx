// Numbers, units and times as text.
import type { ComponentChildren } from 'preact';
import { isUtc, now, ticks } from './clock';
import { useObserved, useSelected } from './observable';

const THIN_SPACE = '\u202f';
const MIB = 2 ** 20;
const GIB = 2 ** 30;
const TIB = 2 ** 40;

type Figure = number | null | undefined;
/** RFC 3339, or milliseconds since the Unix epoch. */
export type Time = string | number;

export function sum<Item>(list: Item[], pick: (item: Item) => Figure = Number): number {
  return list.reduce((total, item) => total + (pick(item) || 0), 0);
}

export const grouped = (number: number) => String(Math.round(number)).replace(/\B(?=(\d{3})+$)/g, THIN_SPACE);
export const plural = (number: number, noun: string) =>
  `${grouped(number)} ${noun}${number === 1 ? '' : 's'}`;
export const capital = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

export function percent(part: Figure, whole: Figure): string {
  if (!whole || part == null) return '–';
  const share = (100 * part) / whole;
  return `${share.toFixed(share >= 0.05 && share < 0.95 ? 1 : 0)}${THIN_SPACE}%`;
}

/** A message of the agent, with what it has in backticks as code. */
export function withCode(text: string): ComponentChildren {
  return text.split(/`([^`]+)`/).map((part, i) => (i % 2 ? <code>{part}</code> : part));
}

/** Adds only the full stop, for a message that may begin with any name. */
export const withFullStop = (text: string) => withCode(/[.!?]$/.test(text) ? text : `${text}.`);

/** Adds the capital letter and the full stop. A name such as `web/0` or `h2` keeps its spelling. */
export function sentence(text: string | null | undefined): ComponentChildren {
  if (!text) return '';
  return withFullStop(/^(?!covey )[a-z]+[ ,:]/.test(text) ? capital(text) : text);
}

/** Up to three names of nodes, or their number. */
export const someNodes = (names: string[]) =>
  names.length > 3 ? plural(names.length, 'node') : names.join(', ');

function cores(milli: number): [string, string] {
  return [milli >= 1e6 ? grouped(milli / 1000) : (milli / 1000).toFixed(milli >= 1e4 ? 1 : 2), 'cores'];
}

function bytes(count: number, scale: number): [string, string] {
  if (scale < GIB) {
    const isSmall = count > 0 && count < 9.95 * MIB;
    return [isSmall ? (count / MIB).toFixed(1) : grouped(count / MIB), 'MiB'];
  }
  const [number, unit] = scale >= 10 * TIB ? [count / TIB, 'TiB'] : [count / GIB, 'GiB'];
  return [number >= 100 ? grouped(number) : number.toFixed(number >= 10 ? 1 : 2), unit];
}

export interface Resource {
  /** The name in documents. */
  key: 'cpu_milli' | 'memory_bytes';
  /** The name in job files. */
  name: 'cpu' | 'memory';
  title: string;
  /** Returns the number, and the unit that suits `scale`. */
  split(value: number, scale: number): [string, string];
}

export const CPU: Resource = { key: 'cpu_milli', name: 'cpu', title: 'CPU', split: cores };
export const MEMORY: Resource = { key: 'memory_bytes', name: 'memory', title: 'Memory', split: bytes };
export const RESOURCES = [CPU, MEMORY];

/** A number with the unit that suits `scale`. */
export function amount(resource: Resource, value: Figure, scale?: number): ComponentChildren {
  if (value == null) return '–';
  const [number, unit] = resource.split(value, scale ?? value);
  return (
    <>
      {number}
      <i class="u">{unit}</i>
    </>
  );
}

/** An amount as plain text. CPU has no unit. */
export function amountText(resource: Resource, value: Figure): string {
  if (value == null) return '–';
  return resource === CPU ? cores(value)[0] : bytes(value, value).join(' ');
}

/** A size on disk, as plain text. */
export const size = (count: number) =>
  count < MIB ? `${Math.ceil(count / 1024)} KiB` : amountText(MEMORY, count);

/** An amount for a table. */
export function shortAmount(resource: Resource, value: Figure): ComponentChildren {
  return resource === CPU ? amountText(CPU, value) : amount(resource, value);
}

export function duration(ms: number): string {
  const seconds = Math.max(0, ms / 1000);
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 129600 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} d`;
}

/** By how many milliseconds the shown time zone is ahead of UTC. */
export const zoneOffset = (time: Time) => (isUtc.value ? 0 : -60_000 * new Date(time).getTimezoneOffset());

const millis = (time: Time) => new Date(time).getTime();
const inZone = (time: Time) => new Date(millis(time) + zoneOffset(time)).toJSON() ?? '';
const day = (time: Time) => inZone(time).slice(5, 10);
export const timeOfDay = (time: Time) => inZone(time).slice(11, 19);
export const weekday = (time: Time) =>
  'Sun Mon Tue Wed Thu Fri Sat'.split(' ')[new Date(inZone(time)).getUTCDay()];
export const dayAndTime = (time: Time) => (day(time) === day(now()) ? '' : `${day(time)} `) + timeOfDay(time);
export const exact = (time: Time) =>
  `${inZone(time).slice(0, 10)} ${timeOfDay(time)}${isUtc.value ? ' UTC' : ''}`;

/** Re-renders only when its text changes. */
function Distance({ time, sign }: { time: Time; sign: 1 | -1 }) {
  useObserved(isUtc);
  const text = useSelected(ticks, () => duration(sign * (now() - millis(time))));
  return <time title={exact(time)}>{text}</time>;
}

function Moment({ time }: { time: Time }) {
  useObserved(isUtc);
  return (
    <time class="mono" title={exact(time)}>
      {dayAndTime(time)}
    </time>
  );
}

/** The time since then, such as "12 s". It advances by itself. */
export const ago = (time: Time | null | undefined) => (time ? <Distance time={time} sign={1} /> : '–');
export const until = (time: Time) => <Distance time={time} sign={-1} />;
export const at = (time: Time) => <Moment time={time} />;

const TERMINAL_CODES = new RegExp(
  [
    /(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]/, // colours and cursor movements
    /\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)/, // titles and links
    /\x1b[ -/]*[0-~]/,
    /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/, // control characters, and changes of direction
  ]
    .map((pattern) => pattern.source)
    .join('|'),
  'g',
);

/** What a task wrote, without terminal codes. */
export const printable = (text: string) => text.replace(TERMINAL_CODES, '');

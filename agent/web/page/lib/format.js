// Numbers, units and times as text.
import { html } from './html.js';

const THIN_SPACE = '\u202f';
const [MIB, GIB, TIB] = [2 ** 20, 2 ** 30, 2 ** 40];

export const sum = (list, pick = value => value) => list.reduce((total, item) => total + (pick(item) || 0), 0);
export const grouped = number => String(Math.round(number)).replace(/\B(?=(\d{3})+$)/g, THIN_SPACE);
export const plural = (number, noun) => `${grouped(number)} ${noun}${number === 1 ? '' : 's'}`;
export const capital = text => text.charAt(0).toUpperCase() + text.slice(1);

export function percent(part, whole) {
  if (!whole || part == null) return '–';
  const share = (100 * part) / whole;
  return `${share.toFixed(share >= 0.05 && share < 0.95 ? 1 : 0)}${THIN_SPACE}%`;
}

/** A message of the agent, with what it has in backticks as code. */
export const withCode = text => text.split(/`([^`]+)`/).map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

/** Adds the capital letter and the full stop. A name such as `web/0` or `h2` keeps its spelling. */
export function sentence(text) {
  if (!text) return '';
  return withCode((/^(?!covey )[a-z]+[ ,:]/.test(text) ? capital(text) : text) + (/[.!?]$/.test(text) ? '' : '.'));
}

/** Up to three names of nodes, or their number. */
export const someNodes = names => (names.length > 3 ? plural(names.length, 'node') : names.join(', '));

function cores(milli) {
  return [milli >= 1e6 ? grouped(milli / 1000) : (milli / 1000).toFixed(milli >= 1e4 ? 1 : 2), 'cores'];
}

function bytes(count, scale) {
  if (scale < GIB) return [count > 0 && count < 9.95 * MIB ? (count / MIB).toFixed(1) : grouped(count / MIB), 'MiB'];
  const [number, unit] = scale >= 10 * TIB ? [count / TIB, 'TiB'] : [count / GIB, 'GiB'];
  return [number >= 100 ? grouped(number) : number.toFixed(number >= 10 ? 1 : 2), unit];
}

/** `key` is the resource's name in documents, `name` that in job files. */
export const CPU = { key: 'cpu_milli', name: 'cpu', title: 'CPU', split: cores };
export const MEMORY = { key: 'memory_bytes', name: 'memory', title: 'Memory', split: bytes };
export const RESOURCES = [CPU, MEMORY];

/** A figure with the unit that suits `scale`. */
export function amount(resource, value, scale = value) {
  if (value == null) return '–';
  const [number, unit] = resource.split(value, scale);
  return html`${number}<i class="u">${unit}</i>`;
}

/** A figure as plain text. CPU has no unit. */
export function amountText(resource, value) {
  if (value == null) return '–';
  return resource === CPU ? cores(value)[0] : bytes(value, value).join(' ');
}

/** A size on disk, as plain text. */
export const size = count => (count < MIB ? `${Math.ceil(count / 1024)} KiB` : amountText(MEMORY, count));

/** A figure for a table. */
export const shortAmount = (resource, value) => (resource === CPU ? amountText(CPU, value) : amount(resource, value));

/** The cell's time. The browser's clock may be wrong, so it only measures the time since the last answer. */
export const clock = {
  utc: false,
  offset: 0,
  /** An answer is up to about `age` milliseconds old. Only a larger difference sets the clock back. */
  set(time, age) {
    const ahead = Date.parse(time) - this.now;
    if (ahead > 0 || ahead < -3 * age) this.offset += ahead;
  },
  get now() {
    return this.offset + performance.now();
  },
};

export function duration(ms) {
  const seconds = Math.max(0, ms / 1000);
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 129600 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} d`;
}

/** By how many milliseconds the shown time zone is ahead of UTC. */
export const zoneOffset = time => (clock.utc ? 0 : -60_000 * new Date(time).getTimezoneOffset());

const inZone = time => new Date(+new Date(time) + zoneOffset(time)).toJSON() ?? '';
export const timeOfDay = time => inZone(time).slice(11, 19);
export const weekday = time => 'Sun Mon Tue Wed Thu Fri Sat'.split(' ')[new Date(inZone(time)).getUTCDay()];
const day = time => inZone(time).slice(5, 10);
export const dayAndTime = time => (day(time) === day(clock.now) ? '' : `${day(time)} `) + timeOfDay(time);
export const exact = time => `${inZone(time).slice(0, 10)} ${timeOfDay(time)}${clock.utc ? ' UTC' : ''}`;

export function ago(time) {
  return time ? html`<time title="${exact(time)}">${duration(clock.now - new Date(time))}</time>` : '–';
}

export const until = time => html`<time title="${exact(time)}">${duration(new Date(time) - clock.now)}</time>`;
export const at = time => html`<time class="mono" title="${exact(time)}">${dayAndTime(time)}</time>`;

const TERMINAL_CODES = new RegExp([
  /(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]/, // colours and cursor movements
  /\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)/, // titles and links
  /\x1b[ -/]*[0-~]/,
  /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/, // control characters, and changes of the text's direction
].map(pattern => pattern.source).join('|'), 'g');

/** What a task wrote, without terminal codes. */
export const printable = text => text.replace(TERMINAL_CODES, '');

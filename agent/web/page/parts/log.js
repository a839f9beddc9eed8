// The log of a task. It follows new lines until the user scrolls up.
import { api } from '../data/api.js';
import { covey, nameOf } from '../data/commands.js';
import { followed, polled } from '../data/store.js';
import { exact, grouped, printable, timeOfDay } from '../lib/format.js';
import { html, on } from '../lib/html.js';
import { afterRender, redraw } from '../lib/render.js';
import { route } from '../lib/route.js';
import { chips, command, errorText, icon, section } from './layout.js';
import { hasEnded } from './state.js';

/** The filter searches all kept lines. */
const MAX_KEPT_LINES = 2000;
const MAX_SHOWN_LINES = 400;
const MAX_LINE_LENGTH = 4000;
const ENDED_INTERVAL_MS = 10_000;
const CHOICES = [['all', 'all'], ['stderr', 'stderr'], ['previous', 'run before']];

/** Joins the pieces of a log to lines. A piece can end anywhere, also within a terminal code. */
class Lines {
  items = [];
  count = 0;
  /** By stream: the line whose end has not come yet. */
  open = {};

  add({ run, stream, text, lost, time_ms: time }) {
    if (this.run && run !== this.run) this.remark('the task started again');
    if (lost > 0) this.remark(`${grouped(lost)} bytes were deleted: the log reached its maximum size`);
    this.run = run;
    for (const part of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      const line = this.open[stream] ?? this.push(stream, '', time);
      line.text = (line.text + part.replace('\n', '')).slice(0, MAX_LINE_LENGTH);
      this.open[stream] = part.endsWith('\n') ? null : line;
    }
    this.items.splice(0, this.items.length - MAX_KEPT_LINES);
  }

  remark(text) {
    this.open = {};
    this.push('remark', text);
  }

  push(stream, text, time) {
    this.items.push({ number: this.count++, stream, text, time });
    return this.items.at(-1);
  }
}

let filter = '';
let latest = [];
/** The lines at the moment when the user scrolled up. Null while the log is followed. */
let held = null;

function readLines({ owner, job, index, node, state }, previous) {
  const path = parameters => api(['jobs', owner, job, 'tasks', index, 'logs'], { tail: MAX_KEPT_LINES, ...parameters });
  if (!previous && node && !hasEnded(state)) return followed(path({ follow: true }), Lines);
  const { data, error } = polled(path({ previous }), ENDED_INTERVAL_MS);
  const lines = new Lines();
  data?.items.forEach(piece => lines.add(piece));
  return { data: lines, error };
}

/** A time and a level at the start of a line are set apart. */
const LINE = /^(?:(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) +)?(DEBUG|INFO|WARN(?:ING)?|ERROR|FATAL|PANIC)?(.*)/s;
const TONES = { WARN: 'wait', WARNING: 'wait', ERROR: 'bad', FATAL: 'bad', PANIC: 'bad' };

/** A line without a time of its own gets that of its piece, which can be a few seconds late. */
function lineRow({ number, stream, text, time: ofPiece }) {
  const [, time = ofPiece, level, rest] = LINE.exec(printable(text));
  return html`<div data-key="${number}" class="${stream} ${TONES[level]}"
    ${time && html`data-time="${timeOfDay(time)}" title="${exact(time)}"`}
    >${level && html`<b>${level}</b>`}${rest}${text.length === MAX_LINE_LENGTH && '…'}</div>`;
}

export function logSection(task) {
  const choice = route().query.log ?? 'all';
  const { data, error } = readLines(task, choice === 'previous');
  latest = data?.items ?? [];
  const lines = (held ?? latest)
    .filter(line => choice !== 'stderr' || line.stream === 'stderr')
    .filter(line => !filter || printable(line.text).toLowerCase().includes(filter.toLowerCase()));
  const empty = latest.length > 0 ? 'No line matches.' : error ? errorText(error) : 'It has written nothing.';
  return section('Log', html`
    <div class="log" tabindex="0" role="log" aria-live="off" aria-label="Output of ${nameOf(task)}">
      ${lines.length > 0 ? lines.slice(-MAX_SHOWN_LINES).map(lineRow) : html`<p class="faint">${empty}</p>`}</div>
    <div class="fix">${command(covey('logs', choice === 'previous' ? '--previous' : '-f', nameOf(task)))}
      ${lines.length > MAX_SHOWN_LINES && `has more than these ${MAX_SHOWN_LINES} lines`}</div>`, html`
    ${chips('log', choice, CHOICES)}
    <input class="filter" type="search" placeholder="only lines with …" aria-label="Only lines with this text"
      value="${filter}" data-log-filter>
    <button class="follow" aria-pressed="${String(!held)}">${icon('follow')} follow</button>`);
}

function setFollowing(follows) {
  if (follows === !held) return;
  held = follows ? null : [...latest];
  redraw();
}

on('click', '.follow', () => setFollowing(Boolean(held)));
on('scroll', '.log', log => setFollowing(log.scrollHeight - log.scrollTop - log.clientHeight < 8));
on('input', '[data-log-filter]', input => {
  filter = input.value;
  redraw();
});
addEventListener('hashchange', () => {
  held = null;
  // The filter stays from task to task, to compare them.
  if (route().view !== 'task') filter = '';
});
afterRender(() => {
  const log = document.querySelector('.log');
  if (log && !held) log.scrollTop = log.scrollHeight;
});

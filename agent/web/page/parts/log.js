// The log of a task, or the interleaved logs of a job's tasks. It follows new lines until the user scrolls up.
import { api } from '../data/api.js';
import { covey, mayRead, nameOf } from '../data/commands.js';
import { followed, polled } from '../data/store.js';
import { exact, grouped, printable, timeOfDay } from '../lib/format.js';
import { html, on } from '../lib/html.js';
import { afterRender, redraw } from '../lib/render.js';
import { route } from '../lib/route.js';
import { chips, command, errorText, icon, note, section } from './layout.js';
import { hasEnded } from './state.js';

/** The filter searches all kept lines. */
const MAX_KEPT_LINES = 2000;
const MAX_SHOWN_LINES = 400;
const MAX_LINE_LENGTH = 4000;
/** Each task takes one of the 32 paths of the browser's stream. */
const MAX_FOLLOWED_TASKS = 10;
const PREFIX_COLOURS = 4;
const ENDED_INTERVAL_MS = 10_000;
const CHOICES = [['all', 'all'], ['stderr', 'stderr'], ['previous', 'run before']];

/** Joins the pieces of a log to lines. A piece can end anywhere, also within a terminal code. */
class Lines {
  items = [];
  count = 0;
  /** By stream: the line whose end has not come yet. */
  open = {};

  add({ run, stream, text, lost, time_ms: time }) {
    if (this.run && run !== this.run) this.remark('the task started again', time);
    if (lost > 0) this.remark(`${grouped(lost)} bytes were deleted: the log reached its maximum size`, time);
    this.run = run;
    for (const part of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      const line = this.open[stream] ?? this.push(stream, '', time);
      line.text = (line.text + part.replace('\n', '')).slice(0, MAX_LINE_LENGTH);
      this.open[stream] = part.endsWith('\n') ? null : line;
    }
    this.items.splice(0, this.items.length - MAX_KEPT_LINES);
  }

  remark(text, time) {
    this.open = {};
    this.push('remark', text, time);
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

function readLines({ owner, job, index, node, state }, { previous, tail }) {
  const path = parameters => api(['jobs', owner, job, 'tasks', index, 'logs'], { tail, ...parameters });
  if (!previous && node && !hasEnded(state)) return followed(path({ follow: true }), Lines);
  const { data, error } = polled(path({ previous }), ENDED_INTERVAL_MS);
  const lines = new Lines();
  data?.items.forEach(piece => lines.add(piece));
  return { data: lines, error };
}

/** The lines of all tasks by time. The lines of one task keep their order, even if its node's clock has jumped. */
function interleave(logs) {
  const lines = logs.flatMap(({ task, data }) => {
    let order = 0;
    return (data?.items ?? []).map(line => {
      order = Math.max(order, line.time ?? 0);
      return { ...line, index: task.index, order };
    });
  });
  return lines.sort((a, b) => a.order - b.order);
}

/** A time and a level at the start of a line are set apart. */
const LINE = /^(?:(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) +)?(DEBUG|INFO|WARN(?:ING)?|ERROR|FATAL|PANIC)?(.*)/s;
const TONES = { WARN: 'wait', WARNING: 'wait', ERROR: 'bad', FATAL: 'bad', PANIC: 'bad' };

/** A line without a time of its own gets that of its piece, which can be a few seconds late. */
function lineRow({ index, number, stream, text, time: ofPiece }, hasPrefix) {
  const [, time = ofPiece, level, rest] = LINE.exec(printable(text));
  const prefix = hasPrefix && html`<span class="prefix c${index % PREFIX_COLOURS}">/${index} </span>`;
  return html`<div data-key="${index} ${number}" class="${stream} ${TONES[level]}"
    ${time && html`data-time="${timeOfDay(time)}" title="${exact(time)}"`}
    >${prefix}${level && html`<b>${level}</b>`}${rest}${text.length === MAX_LINE_LENGTH && '…'}</div>`;
}

/** The logs of a job's tasks. A large job has links that choose among groups of tasks. */
export function jobLogSection(job) {
  const started = job.tasks.filter(task => task.node || task.exit || hasEnded(task.state));
  if (started.length === 0 || job.kind === 'alloc' || !mayRead(job.owner)) return null;
  const groupOf = ({ index }) => index - (index % MAX_FOLLOWED_TASKS);
  const groups = Map.groupBy(started.sort((a, b) => a.index - b.index), groupOf);
  const wanted = Number(route().query.tasks);
  const chosen = groups.has(wanted) ? wanted : groupOf(started[0]);
  const choices = [...groups].map(([first, tasks]) => [first, `${tasks[0].index}–${tasks.at(-1).index}`]);
  const choice = groups.size > 1 && html`<div class="fix">Tasks ${chips('tasks', chosen, choices)}</div>`;
  return logSection(job, groups.get(chosen), choice);
}

/** `subject` is a task, or the job that has these `tasks`. `above` precedes the lines. */
export function logSection(subject, tasks, above) {
  const choice = route().query.log ?? 'all';
  const hasPrefix = subject.count > 1;
  const options = { previous: choice === 'previous', tail: hasPrefix ? MAX_SHOWN_LINES : MAX_KEPT_LINES };
  const logs = tasks.map(task => ({ ...readLines(task, options), task }));
  const failed = logs.filter(log => log.error);
  const error = failed[0]?.error;
  latest = interleave(logs);
  const lines = (held ?? latest)
    .filter(line => choice !== 'stderr' || line.stream === 'stderr')
    .filter(line => !filter || printable(line.text).toLowerCase().includes(filter.toLowerCase()));
  const empty = latest.length > 0 ? 'No line matches.' : error ? errorText(error) : 'It has written nothing.';
  const rows = lines.slice(-MAX_SHOWN_LINES).map(line => lineRow(line, hasPrefix));
  return section('Log', html`${above}
    <div class="log" tabindex="0" role="log" aria-live="off" aria-label="Output of ${nameOf(subject)}">
      ${lines.length > 0 ? rows : html`<p class="faint">${empty}</p>`}</div>
    ${hasPrefix && error && latest.length > 0
      && note(html`Without ${failed.map(({ task }) => nameOf(task)).join(', ')}. ${errorText(error)}`)}
    <div class="fix">${command(covey('logs', choice === 'previous' ? '--previous' : '-f', nameOf(subject)))}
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
addEventListener('hashchange', ({ oldURL, newURL }) => {
  held = null;
  // The filter stays from task to task, to compare them.
  if (route().view !== 'task' && oldURL.split('?')[0] !== newURL.split('?')[0]) filter = '';
});
afterRender(() => {
  const log = document.querySelector('.log');
  if (log && !held) log.scrollTop = log.scrollHeight;
});

// The series that a node keeps of a task, the requests for a job's routes, and the alerts that fire.
import { api } from '../data/api.js';
import { covey, mayRead, nameOf } from '../data/commands.js';
import { polled } from '../data/store.js';
import { ago, duration, grouped, plural, printable, sentence, someNodes } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link } from '../lib/route.js';
import { recordTable } from './inventory.js';
import { command, note, section } from './layout.js';
import { glyph } from './state.js';

const INTERVAL_MS = 10_000;
const [WIDTH, HEIGHT] = [120, 24];
const MAX_ALERTS = 8;

function number(value) {
  if (value == null) return '–';
  return value >= 1000 && value < 1e12 ? grouped(value) : String(Number(value.toPrecision(4)));
}

/** A gap is a reading without a value. */
function sparkline(points, times) {
  const known = points.filter(point => point != null);
  if (known.length === 0) return null;
  const [low, high] = [Math.min(0, ...known), Math.max(0, ...known)];
  const x = i => (WIDTH - 2 - ((WIDTH - 4) * (times.at(-1) - times[i])) / (times.at(-1) - times[0] || 1)).toFixed(1);
  const y = value => (HEIGHT - 2 - ((HEIGHT - 4) * (value - low)) / (high - low || 1)).toFixed(1);
  const step = (point, i) => (point == null ? '' : `${points[i - 1] == null ? 'M' : 'L'}${x(i)} ${y(point)}h0`);
  return html`<svg class="spark" width="${WIDTH}" height="${HEIGHT}" role="img">
    <title>From ${number(Math.min(...known))} to ${number(Math.max(...known))}</title>
    <path class="line used" d="${points.map(step).join('')}"/></svg>`;
}

/** `job`: its overview. That has versions only for those who may read its metrics. */
export function metricSection(task, job, heading = 'Metrics') {
  if (task?.state !== 'running' || job.versions.length === 0) return null;
  const { data } = polled(api(['jobs', task.owner, task.job, 'tasks', task.index, 'metrics']), INTERVAL_MS);
  if (!data?.enabled) return null;
  const times = data.times_ms;
  const row = ({ name, counter, points }) => html`<tr><td class="series mono">${printable(name)}</td>
    <td>${sparkline(points, times)}</td><td class="num">${number(points.at(-1))}${counter && '/s'}</td></tr>`;
  return section(heading, [
    data.error && note(sentence(printable(data.error))),
    html`<table>${data.items.map(row)}</table>`,
  ], times.length > 1 && html`<span class="more faint">${grouped(data.items.length)} of ${grouped(data.series)} series,
    ${duration(times.at(-1) - times[0])}</span>`);
}

const latency = us => us != null && `${number(us / 1000)} ms`;

const routeCells = ({ route, requests, errors, p50_us: median, p99_us: slow }) => [
  html`<span class="mono">${printable(route)}</span>`,
  grouped(requests),
  html`<span class="${errors > 0 && 'bad'}">${grouped(errors)}</span>`,
  latency(median),
  latency(slow),
];

export function trafficSection(job) {
  if (!mayRead(job.owner) || !job.urls?.length) return null;
  const { data } = polled(api(['jobs', job.owner, job.name, 'traffic']), INTERVAL_MS);
  if (!data?.items.length) return null;
  const heads = ['Route', 'Requests', 'Errors', 'Median', '99th percentile'];
  return section('Requests in the last 5 minutes', [
    data.missing.length > 0 && note(`No response from ${someNodes(data.missing)}. These numbers may be too low.`),
    recordTable({ items: data.items, heads, key: item => item.route, cells: routeCells }),
    html`<div class="fix">${command(covey('logs', '--access', nameOf(job)))}</div>`,
  ]);
}

function alertRow(alert) {
  const address = alert.job ? link.job(alert) : alert.node ? link.node(alert.node) : link.page('nodes');
  return html`<li data-key="${alert.id}">${glyph(alert.severity === 'critical' ? 'broken' : 'unhealthy')}
    <a class="mono" href="${address}">${alert.job ? nameOf(alert) : alert.subject}</a>
    <div class="cause"><b>${alert.rule}</b> ${sentence(printable(alert.cause))}</div><div class="fixes"></div>
    <span class="faint">${ago(alert.since)}</span></li>`;
}

/** The alerts of the cell, or of one job. */
export function alertSection(job) {
  const all = polled(api(['alerts']), INTERVAL_MS).data?.items ?? [];
  const firing = all.filter(it => it.status === 'firing' && (!job || (it.owner === job.owner && it.job === job.name)));
  return firing.length > 0 && section('Alerts', [
    html`<ol class="problems">${firing.slice(0, MAX_ALERTS).map(alertRow)}</ol>`,
    firing.length > MAX_ALERTS && note(`and ${plural(firing.length - MAX_ALERTS, 'more alert')}`),
  ]);
}

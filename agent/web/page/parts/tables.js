// The tables of jobs, tasks and nodes, and their meters.
import { nameOf } from '../data/commands.js';
import { RESOURCES, ago, amountText, grouped, percent, plural, shortAmount, sum } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link, route } from '../lib/route.js';
import { addressLink, nameLink, nodeLink, note, section } from './layout.js';
import { steady } from './rows.js';
import { glyph, hasEnded, isScheduled, jobLook, nodeState, scheduleOf, strip, toneOf } from './state.js';

/** Usage, reservation and request on one scale. The sums of the summary have their requests in `limit`. */
export function meter(resource, { usage, reservation, limit, request = limit }, scale = request[resource.key]) {
  const width = amounts => `${Math.min(100, (100 * (amounts[resource.key] ?? 0)) / (scale || 1)).toFixed(1)}%`;
  const text = amounts => amountText(resource, amounts[resource.key]);
  return html`<svg class="meter" role="img">
    <title>${resource.title}: used ${text(usage)}, reserved ${text(reservation)}, request ${text(request)}</title>
    <rect class="track" width="100%" y="3" height="4"/><rect class="lent" width="${width(request)}" y="3" height="4"/>
    <rect class="reserved" width="${width(reservation)}" y="3" height="4"/>
    <rect class="used" width="${width(usage)}" y="1" height="8"/></svg>`;
}

function nodeMeter(resource, { usage, reserved, limits, capacity }) {
  return meter(resource, { usage, reservation: reserved, request: limits }, capacity?.[resource.key]);
}

const gauge = (bar, figure) => html`<td class="opt usage-cell">
  <div class="gauge">${bar}<span class="num">${figure}</span></div></td>`;

function usageCells(item, holdsResources) {
  return RESOURCES.map(resource => (holdsResources
    ? gauge(meter(resource, item), shortAmount(resource, item.usage[resource.key] ?? 0))
    : html`<td class="opt usage-cell num faint">–</td>`));
}

const USAGE_HEADS = html`<th class="opt">CPU</th><th class="opt">Memory</th>`;

const readyCount = (ready, count) => html`${grouped(ready)}<span class="faint">/${grouped(count)}</span>`;
const hasReadyCount = job => !hasEnded(job.state) && job.state !== 'finished' && !isScheduled(job);
const stackOf = job => job.stack && nameOf({ owner: job.owner, name: job.stack });

/** `depth` indents the name, and `beside` follows it. */
const jobRow = (job, { depth, detailed, beside }) => html`
  <tr data-row data-key="${nameOf(job)}" class="${hasEnded(job.state) && 'old'}">
  <td class="name depth${depth}">${glyph(jobLook(job))}${nameLink(job)} ${beside}</td>
  <td class="${job.state === 'running' ? 'soft' : toneOf(jobLook(job))}" title="${job.reason}">${job.state}</td>
  <td class="opt">${strip(job.conditions)}</td>
  <td class="num">${hasReadyCount(job) ? readyCount(job.ready, job.count) : '–'}</td>
  ${usageCells(job, job.limit.memory_bytes > 0)}
  ${detailed && html`<td class="why opt2">${job.urls?.[0] && addressLink(job.urls[0])}</td>
    <td class="num opt2 ${job.restarts > 2 ? 'wait' : 'faint'}">${job.restarts}</td>`}
  <td class="soft opt2">${job.band}</td><td class="num soft opt2">v${job.version}</td>
  <td class="num faint">${ago(job.changed)}</td></tr>`;

/** A job, and below it its runs. Runs that have ended without a problem are folded away. */
function rowsWithRuns(job, runs, options) {
  const isOpen = route().query.runs === nameOf(job);
  const notable = runs.filter(run => run.troubled || !hasEnded(run.state));
  const beside = notable.length < runs.length && html`<a class="quiet" aria-expanded="${String(isOpen)}"
    href="${link.with({ runs: isOpen ? null : nameOf(job) })}">${plural(runs.length - notable.length, 'past run')}</a>`;
  const shown = byName(isOpen ? runs : notable).reverse();
  return [jobRow(job, { ...options, beside }), shown.map(run => jobRow(run, { ...options, depth: options.depth + 1 }))];
}

/** A stack or a schedule takes the place of its first job, so the worst still come first. */
function groupedRows(jobs, detailed) {
  const listed = new Map(jobs.map(job => [nameOf(job), job]));
  const parentOf = job => listed.get(nameOf({ owner: job.owner, name: scheduleOf(job) ?? job.name })) ?? job;
  const families = Map.groupBy(jobs, parentOf);
  return [...Map.groupBy(families.keys(), job => stackOf(job) || job).values()].map(members => {
    const stack = stackOf(members[0]);
    const options = { depth: stack ? 1 : 0, detailed };
    return [
      stack && html`<tr class="group" data-key="stack:${stack}"><th colspan="${detailed ? 11 : 9}">
        <b class="mono">${stack}</b> stack</th></tr>`,
      members.map(job => rowsWithRuns(job, families.get(job).filter(run => run !== job), options)),
    ];
  });
}

/** `detailed` adds the columns that need the whole width of the window. */
export const jobTable = (jobs, { detailed = false } = {}) => html`<table class="jobs">
  <thead><tr><th>Job</th><th>State</th><th class="opt">Tasks</th><th class="num">Ready</th>${USAGE_HEADS}
    ${detailed && html`<th class="opt2">Address</th><th class="num opt2">Restarts</th>`}<th class="opt2">Band</th>
    <th class="num opt2">Version</th><th class="num">Changed</th></tr></thead>
  <tbody>${groupedRows(steady('jobs', jobs, nameOf), detailed)}</tbody></table>`;

function taskRow(task, withNode) {
  const { condition, reason, restarts } = task;
  return html`<tr data-row data-key="${nameOf(task)}" class="${hasEnded(condition) && 'old'}">
    <td class="name">${glyph(condition)}${nameLink(task)}</td>
    <td class="why" title="${reason}"><span class="${condition !== 'running' && toneOf(condition)}">${condition}</span>
      ${reason && ` · ${reason}`}</td>
    ${withNode && html`<td>${nodeLink(task.node)}</td>`}
    ${usageCells(task, ['starting', 'running', 'stopping'].includes(task.state))}
    <td class="num opt2 ${restarts > 2 ? 'wait' : 'faint'}">${restarts}</td>
    <td class="num soft opt2">v${task.version}</td><td class="num faint">${ago(task.since)}</td></tr>`;
}

/** Says that the agent has cut a list. */
export function cutNote(shown, total) {
  return shown < total && note(`The first ${shown} of ${grouped(total)}, worst first. Search finds the others.`);
}

/** The tasks of the overview of a job or of a node. */
export function taskSection({ tasks, conditions, node }) {
  const total = sum(Object.values(conditions));
  const table = html`<table class="tasks">
    <thead><tr><th>Task</th><th>State</th>${!node && html`<th>Node</th>`}${USAGE_HEADS}
      <th class="num opt2">Restarts</th><th class="num opt2">Version</th><th class="num">Since</th></tr></thead>
    <tbody>${steady('tasks', tasks, nameOf).map(task => taskRow(task, !node))}</tbody></table>`;
  return section('Tasks', tasks.length > 0 ? [table, cutNote(tasks.length, total)] : note('None.'),
    html`${strip(conditions)}<span class="soft">${grouped(conditions.running ?? 0)} of ${grouped(total)} ready</span>`);
}

const nodeRow = (node, cells) => html`<tr data-row data-key="${node.name}" class="${node.state !== 'alive' && 'past'}">
  <td class="name">${glyph(nodeState(node))}${nodeLink(node.name)}</td>${cells}
  <td class="num soft">${node.tasks}</td></tr>`;

export const byName = items => items.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));

export const shortNodeTable = nodes => html`<table class="nodes"><tbody>
  ${byName(nodes).map(node => nodeRow(node, RESOURCES.map(resource => html`<td>${nodeMeter(resource, node)}</td>`)))}
  </tbody></table>`;

export const rolesOf = node => [node.placer && 'placer', node.voter && 'voter', node.worker && 'worker'].filter(Boolean);
export const placeOf = ({ labels }) => ['zone', 'rack'].filter(key => labels[key]).map(key => `${key} ${labels[key]}`);

/** How a node is connected, and its round trip to the placer. A cell on a LAN has no `paths`. */
function pathOf({ paths }) {
  if (!paths) return [];
  const kind = paths.relayed.length > 0 ? 'relayed' : 'direct';
  return paths.rtt_us == null ? [kind] : [kind, `${Math.ceil(paths.rtt_us / 1000)} ms`];
}

export function nodeTable(nodes) {
  const free = (node, { key }) => (node.state === 'alive' ? node.available.non_prod[key] ?? 0 : null);
  const cells = node => html`<td class="soft">${[nodeState(node), ...rolesOf(node)].join(', ')}</td>
    <td class="soft">${[...placeOf(node), ...pathOf(node)].join(', ')}</td>
    ${RESOURCES.map(resource => html`
      ${gauge(nodeMeter(resource, node), percent(node.usage[resource.key] ?? 0, node.capacity?.[resource.key]))}
      <td class="num soft opt2">${shortAmount(resource, free(node, resource))}</td>`)}
    <td class="num soft opt2">${node.version}</td>`;
  return html`<table><thead><tr><th>Node</th><th>State</th><th>Where</th>
    ${RESOURCES.map(resource => html`<th class="opt">${resource.title}</th><th class="num opt2">Free</th>`)}
    <th class="num opt2">covey</th><th class="num">Tasks</th></tr></thead>
    <tbody>${steady('nodes', nodes, node => node.name).map(node => nodeRow(node, cells(node)))}</tbody></table>`;
}

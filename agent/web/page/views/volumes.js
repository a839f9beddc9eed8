// All volumes, and the volumes of one task with their backups.
import { api } from '../data/api.js';
import { covey, mayRead, nameOf } from '../data/commands.js';
import { polled } from '../data/store.js';
import { ago, at, size } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link } from '../lib/route.js';
import { inventory, listOf, recordTable } from '../parts/inventory.js';
import { command, nameLink, nodeLink, note, placeholder, section, tags, title } from '../parts/layout.js';

/** Each request opens the backup store, which may be remote. So only a task's own view lists its backups. */
const BACKUPS_INTERVAL_MS = 60_000;
const SHORT_ID_LENGTH = 8;
const HEADS = ['Volumes', 'Node', 'Size', 'State'];

function mirrorState(mirror) {
  const { state, secondary, reason } = mirror;
  const remarks = [reason, mirror.moving_to && `moving to ${mirror.moving_to}`].filter(Boolean).join('; ');
  const details = remarks && html` <span class="faint">${remarks}</span>`;
  if (state === 'in_sync') return html`in sync with ${nodeLink(secondary)}${details}`;
  if (state !== 'resyncing') return html`<span class="bad">${state}</span>${details}`;
  return html`<span class="wait">${`resyncing ${mirror.resync_percent} %`}</span> to ${nodeLink(secondary)}${details}`;
}

function sizeOf({ mirror, unreported, bytes }) {
  if (!mirror) return !unreported && size(bytes);
  const total = size(mirror.size_bytes);
  return mirror.used_percent === null ? total : `${mirror.used_percent} % of ${total}`;
}

function useOf(volumes) {
  if (volumes.set_aside_from) return `set aside from ${volumes.set_aside_from}`;
  return volumes.unused.length > 0 ? `unused: ${volumes.unused.join(', ')}` : 'in use';
}

function stateOf(volumes) {
  if (volumes.mirror) return html`${useOf(volumes)}, ${mirrorState(volumes.mirror)}`;
  if (volumes.outside_cell) return html`<span class="lost">on a node outside the cell</span>`;
  if (volumes.state !== 'alive') return html`<span class="bad">its node is ${volumes.state}</span>`;
  if (volumes.unreported) return html`<span class="bad">missing from its node</span>`;
  return useOf(volumes);
}

const key = volumes => `${nameOf(volumes)} ${volumes.node}`;

const cells = volumes => [
  tags(volumes.names),
  nodeLink(volumes.node),
  sizeOf(volumes),
  stateOf(volumes),
];

export const volumesView = () => inventory({
  heading: 'Volumes',
  lead: 'The data that tasks keep on their nodes.',
  list: listOf('volumes'),
  empty: html`No volumes yet. Add one to a job's task: <code>volumes = [{ name = "data", path = "/data" }]</code>`,
  heads: ['Task', ...HEADS, 'Backups'],
  key,
  cells: volumes => [
    html`<a class="mono" href="${link.volume(volumes)}">${nameOf(volumes)}</a>`,
    ...cells(volumes),
    mayRead(volumes.owner) && html`<a class="quiet" href="${link.volume(volumes)}">show backups</a>`,
  ],
});

function backups(task) {
  const { owner, job, index } = task;
  if (!mayRead(owner)) return note(`Only users who may read the jobs of ${owner} can see these backups.`);
  const { data, error } = polled(api(['jobs', owner, job, 'tasks', index, 'backups']), BACKUPS_INTERVAL_MS);
  if (error || !data) return placeholder(error, 3);
  const table = recordTable({
    items: data.items,
    heads: ['Backup', 'Time', 'Volumes', 'Size', 'Added', 'Left out'],
    key: backup => backup.id,
    cells: backup => [
      html`<code title="${backup.id}">${backup.id.slice(0, SHORT_ID_LENGTH)}</code>`,
      html`${at(backup.time)} <span class="faint">${ago(backup.time)} ago</span>`,
      tags(backup.is_dump ? ['(dump)'] : backup.names),
      size(backup.bytes),
      size(backup.added_bytes),
      backup.left_out.join(', '),
    ],
  });
  const exist = data.items.length > 0;
  return html`${exist ? table : note('No backups yet.')}<div class="fix">
    ${command(covey('volume', 'backup', nameOf(task)))}${exist && command(covey('volume', 'restore', nameOf(task)))}</div>`;
}

export function volumeView([owner, job, index]) {
  const task = { owner, job, index };
  const { data, error } = listOf('volumes');
  const items = data?.items.filter(volumes => nameOf(volumes) === nameOf(task)) ?? [];
  const copies = items.length > 0 ? recordTable({ items, heads: HEADS, key, cells }) : note('No node has these volumes.');
  return [
    title(html`Volumes of ${nameLink(task)}`),
    section('On nodes', data ? copies : placeholder(error, 1)),
    section('Backups', backups(task)),
  ];
}

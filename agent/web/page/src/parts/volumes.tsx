// The volumes of a task, as columns of a table and as a section of its view.
import { type Schema, usePolled } from '../api';
import { type TaskPath, link } from '../lib/address';
import { size } from '../lib/format';
import { nameOf } from '../lib/names';
import { type Column, NodeLink, Section, Tags } from '../ui';

const SECTION_INTERVAL_MS = 60_000;

export type Volumes = Schema<'Volumes'>;

function MirrorState({ mirror }: { mirror: Schema<'MirrorStatus'> }) {
  const { state, reason, moving_to: destination } = mirror;
  const remarks = [reason, destination && `moving to ${destination}`].filter(Boolean).join('; ');
  const secondary = <NodeLink name={mirror.secondary} />;
  return (
    <>
      {state === 'in_sync' ? (
        <>in sync with {secondary}</>
      ) : state === 'resyncing' ? (
        <>
          <span class="wait">resyncing {mirror.resync_percent} %</span> to {secondary}
        </>
      ) : (
        <span class="bad">{state}</span>
      )}{' '}
      {remarks && <span class="faint">{remarks}</span>}
    </>
  );
}

export function sizeOf({ mirror, unreported, bytes }: Volumes): string {
  if (!mirror) return unreported ? '–' : size(bytes);
  const total = size(mirror.size_bytes);
  return mirror.used_percent === null ? total : `${mirror.used_percent} % of ${total}`;
}

function purposeOf(volumes: Volumes): string {
  if (volumes.set_aside_from) return `set aside from ${volumes.set_aside_from}`;
  return volumes.unused.length > 0 ? `unused: ${volumes.unused.join(', ')}` : 'in use';
}

function stateOf(volumes: Volumes) {
  if (volumes.mirror)
    return (
      <>
        {purposeOf(volumes)}, <MirrorState mirror={volumes.mirror} />
      </>
    );
  if (volumes.outside_cell) return <span class="lost">on a node outside the cell</span>;
  if (volumes.state !== 'alive') return <span class="bad">its node is {volumes.state}</span>;
  if (volumes.unreported) return <span class="bad">missing from its node</span>;
  return purposeOf(volumes);
}

export const volumesKey = (volumes: Volumes) => `${nameOf(volumes)} ${volumes.node}`;

export const VOLUME_COLUMNS: Column<Volumes>[] = [
  { head: 'Volumes', cell: (volumes) => <Tags list={volumes.names} /> },
  { head: 'Node', cell: (volumes) => <NodeLink name={volumes.node} /> },
  { head: 'Size', cell: sizeOf },
  { head: 'State', cell: stateOf },
];

/** Leads from a task to its backups. It is empty for a task without volumes. */
export function VolumeSection({ task }: { task: TaskPath }) {
  const { data } = usePolled('/v1/volumes', { intervalMs: SECTION_INTERVAL_MS });
  const copies = data?.items.filter((volumes) => nameOf(volumes) === nameOf(task)) ?? [];
  if (copies.length === 0) return null;
  return (
    <Section
      heading="Volumes"
      beside={
        <a class="more" href={link.volume(task)}>
          Backups
        </a>
      }
    >
      {copies.map((volumes) => (
        <p key={volumes.node} class="note">
          <Tags list={volumes.names} /> {sizeOf(volumes)} on {volumes.node}, {stateOf(volumes)}
        </p>
      ))}
    </Section>
  );
}

// All volumes of the cell.
import { mayRead, usePolled } from '../api';
import { link } from '../lib/address';
import { nameOf } from '../lib/names';
import { Inventory } from '../parts/inventory';
import { VOLUME_COLUMNS, type Volumes, volumesKey } from '../parts/volumes';
import { Title } from '../ui';

function taskLink(volumes: Volumes) {
  return (
    <a class="mono" href={link.volume(volumes)}>
      {nameOf(volumes)}
    </a>
  );
}

/** Listing backups opens the store, which may be remote. So only a task's own view does that. */
function backupsLink(volumes: Volumes) {
  if (!mayRead(volumes.owner)) return '–';
  return (
    <a class="quiet" href={link.volume(volumes)}>
      show backups
    </a>
  );
}

export default function VolumesView() {
  return (
    <>
      <Title heading="Volumes" lead="The data that tasks keep on their nodes." />
      <Inventory
        list={usePolled('/v1/volumes')}
        keyOf={volumesKey}
        columns={[
          { head: 'Task', cell: taskLink },
          ...VOLUME_COLUMNS,
          { head: 'Backups', cell: backupsLink },
        ]}
        empty={
          <>
            No volumes yet. Add one to a job's task:{' '}
            <code>{'volumes = [{ name = "data", path = "/data" }]'}</code>
          </>
        }
      />
    </>
  );
}

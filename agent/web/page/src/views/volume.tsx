// The volumes of one task, and their backups.
import { del, mayChange, usePolled } from '../api';
import { type ViewProps, taskPath } from '../lib/address';
import { nameOf } from '../lib/names';
import { Backups } from '../parts/backups';
import { VOLUME_COLUMNS, type Volumes, sizeOf, volumesKey } from '../parts/volumes';
import {
  Button,
  ConfirmByName,
  NameLink,
  Note,
  Placeholder,
  Section,
  Table,
  Title,
  openDialog,
  toast,
} from '../ui';

/** Deletes exactly these volumes, as `covey volume prune` does. */
async function remove(volumes: Volumes) {
  const { mirror, outside_cell: isOutside, node, names } = volumes;
  const on = mirror || isOutside ? undefined : node;
  // Mirrored volumes share one disk image.
  for (const volume of mirror ? [undefined] : names) {
    await del('/v1/jobs/{owner}/{name}/tasks/{index}/volumes', {
      path: taskPath(volumes),
      query: { volume, on },
    });
  }
  toast(`${isOutside ? 'Forgot' : 'Deleted'} the volumes of ${nameOf(volumes)}`);
}

function DeleteButton({ volumes }: { volumes: Volumes }) {
  const name = nameOf(volumes);
  const confirm = () =>
    openDialog(
      <ConfirmByName
        title={`Delete the volumes of ${name}`}
        name={name}
        submit="Delete"
        onSubmit={() => remove(volumes)}
      >
        {volumes.outside_cell ? (
          <p>
            The cell only forgets these volumes. No file is deleted, because their node is not in the cell.
          </p>
        ) : (
          <p>
            This deletes {volumes.names.join(', ')} ({sizeOf(volumes)}) on{' '}
            {volumes.mirror ? 'both nodes' : volumes.node}. <b>The data is lost.</b> Existing backups stay in
            the store.
          </p>
        )}
      </ConfirmByName>,
    );
  return (
    <Button kind="grave" onClick={confirm}>
      Delete
    </Button>
  );
}

export default function VolumeView({ args: [owner, job, index] }: ViewProps) {
  const task = { owner, job, index: Number(index) };
  const { data, error } = usePolled('/v1/volumes');
  const isGone =
    usePolled('/v1/summary/jobs/{owner}/{name}', { path: { owner, name: job } }).error?.code === 'not_found';
  const rows = data?.items.filter((volumes) => nameOf(volumes) === nameOf(task)) ?? [];
  // Another job may still mount the volumes of one that is gone.
  const isUnused = (volumes: Volumes) => volumes.unused.length === volumes.names.length;
  const mayDelete = isGone && mayChange(owner) && rows.some(isUnused);
  return (
    <>
      <Title
        heading={<>Volumes of {isGone ? <span class="mono">{nameOf(task)}</span> : <NameLink of={task} />}</>}
        lead={isGone && 'The cell has no job of this name.'}
      />
      <Section heading="On nodes">
        {(error || !data) && <Placeholder error={error} rows={1} />}
        {data && rows.length === 0 && <Note>No node has these volumes.</Note>}
        {rows.length > 0 && (
          <Table<Volumes>
            rows={rows}
            keyOf={volumesKey}
            columns={[
              ...VOLUME_COLUMNS,
              mayDelete && {
                head: 'Actions',
                cell: (volumes) => isUnused(volumes) && <DeleteButton volumes={volumes} />,
              },
            ]}
          />
        )}
      </Section>
      <Section heading="Backups">
        <Backups task={task} withCommands />
      </Section>
    </>
  );
}

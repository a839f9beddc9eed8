// The dialogs of a restore. The cell carries it out, so it goes on without this page.
import { type Schema, invalidate, post, usePolled } from '../../api';
import type { TaskPath } from '../../lib/address';
import { sentence } from '../../lib/format';
import { nameOf } from '../../lib/names';
import { ConfirmByName, ErrorNote, InfoDialog, openDialog } from '../../ui';
import { type Operation, OperationNotice, isOpenOperation } from '../operations';
import { type Backup, titleOf } from './backup';

const PROGRESS_INTERVAL_MS = 1000;
const NOTICE_INTERVAL_MS = 3000;

function Outcome({ operation }: { operation: Operation }) {
  const { state, trouble, notes, restored } = operation;
  if (isOpenOperation(operation)) return <OperationNotice operation={operation} />;
  if (state === 'failed') return <p class="bad">{sentence(`${trouble}; no data was changed`)}</p>;
  if (state !== 'done') return <p class="bad">{sentence(`another command has taken over: ${trouble}`)}</p>;
  const remarks = [...restored.flatMap(({ warning }) => warning ?? []), ...notes];
  return (
    <>
      <p role="status">The volumes are restored. The tasks that were stopped for it are starting.</p>
      {remarks.map((text) => (
        <p key={text}>{sentence(text)}</p>
      ))}
    </>
  );
}

function ProgressDialog({ title, begun }: { title: string; begun: Schema<'OperationItem'> }) {
  const query = { owner: begun.owner, id: begun.id };
  const { data, error } = usePolled('/v1/operations', { query, intervalMs: PROGRESS_INTERVAL_MS });
  return (
    <InfoDialog title={title}>
      <Outcome operation={data?.items.at(0) ?? begun} />
      <ErrorNote error={error} />
    </InfoDialog>
  );
}

export function confirmRestore(task: TaskPath, backup: Backup) {
  const name = nameOf(task);

  async function begin() {
    const tasks = [{ job: task.job, index: task.index, backup: backup.id }];
    const begun = await post('/v1/volumes/restore', { body: { owner: task.owner, tasks, replace: true } });
    invalidate();
    openDialog(<ProgressDialog title={`Restore ${name} from ${titleOf(backup)}`} begun={begun} />);
  }

  openDialog(
    <ConfirmByName title={`Restore ${name}`} name={name} submit="Restore" onSubmit={begin}>
      <p>
        This replaces {backup.names.join(', ')} with {titleOf(backup)}.{' '}
        <b>The data that is in these volumes now is lost.</b> To keep a copy, make a backup first.
      </p>
      <p class="soft">The tasks that use them are stopped for the restore, and started again afterwards.</p>
    </ConfirmByName>,
  );
}

/** Shows the open restores that cover a task's job. */
export function RestoreNotice({ task }: { task: TaskPath }) {
  const { data } = usePolled('/v1/operations', {
    query: { owner: task.owner },
    intervalMs: NOTICE_INTERVAL_MS,
  });
  const open = data?.items.filter(
    (it) => it.kind === 'restore' && isOpenOperation(it) && it.jobs.includes(task.job),
  );
  return (
    <>
      {open?.map((operation) => (
        <OperationNotice key={operation.id} operation={operation} />
      ))}
    </>
  );
}

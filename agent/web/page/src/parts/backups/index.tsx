// The backups of a task, and what the user can do with them.
import '../../css/operate.css';
import { useState } from 'preact/hooks';
import { type Refusal, type Schema, isAdmin, mayChange, mayRead, usePolled } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import { ago, at, grouped, sentence, size } from '../../lib/format';
import { covey, nameOf } from '../../lib/names';
import {
  Button,
  Buttons,
  Command,
  ErrorNote,
  Note,
  Placeholder,
  Table,
  Tags,
  openDialog,
  useAction,
} from '../../ui';
import { type Backup, backUp, shortId } from './backup';
import { BrowserDialog } from './browser';
import { DownloadDialog } from './download';
import { RestoreNotice, confirmRestore } from './restoring';

/** Each request opens the backup store, which may be remote. */
const BACKUPS_INTERVAL_MS = 60_000;
const ROWS_PER_PAGE = 10;

/** With the task null, nothing is read. */
export function useBackups(task: TaskPath | null) {
  const input =
    task && mayRead(task.owner) ? { path: taskPath(task), intervalMs: BACKUPS_INTERVAL_MS } : null;
  return usePolled('/v1/jobs/{owner}/{name}/tasks/{index}/backups', input);
}

/** Only admins may ask for the store itself. */
export const lacksStore = (error?: Refusal) => error?.cause?.key === 'store';

export function NoStore() {
  return (
    <div class="stack">
      <p>
        The cell has no store for backups yet. {isAdmin() ? 'Set one' : 'An admin sets one'} with this
        command. The URL is a directory that all nodes share, or <code>s3:https://HOST/BUCKET</code>.
      </p>
      <Command text="covey volume store URL --password-file FILE" />
    </div>
  );
}

export function BackedUp({ copied: { backup, warning } }: { copied: Schema<'VolumesCopied'> }) {
  return (
    <>
      Backed up {size(backup.bytes)} as <code>{shortId(backup)}</code>.{' '}
      {warning && <span class="wait">{sentence(warning)}</span>}
    </>
  );
}

function BackUpNow({ task }: { task: TaskPath }) {
  const [copied, setCopied] = useState<Schema<'VolumesCopied'>>();
  const action = useAction(async () => {
    setCopied(undefined);
    setCopied(await backUp(task));
  });
  return (
    <>
      <div class="backups-bar">
        <Button pending={action.pending} onClick={() => action.run()}>
          Back up now
        </Button>
        <p class="soft" role="status">
          {action.pending && 'Backing up…'}
          {copied && <BackedUp copied={copied} />}
        </p>
      </div>
      <ErrorNote error={action.error} />
    </>
  );
}

function Actions({ task, backup }: { task: TaskPath; backup: Backup }) {
  if (backup.is_dump) {
    const file = { path: 'dump', directory: false, bytes: backup.bytes };
    return (
      <Button onClick={() => openDialog(<DownloadDialog task={task} backup={backup} file={file} />)}>
        Download
      </Button>
    );
  }
  return (
    <Buttons>
      <Button onClick={() => openDialog(<BrowserDialog task={task} backup={backup} />)}>Browse</Button>
      <Button kind="grave" onClick={() => confirmRestore(task, backup)}>
        Restore
      </Button>
    </Buttons>
  );
}

function BackupTable({ task, backups }: { task: TaskPath; backups: Backup[] }) {
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  const rows = backups.slice(0, limit);
  const time = (backup: Backup) => (
    <>
      {at(backup.time)} <span class="faint">{ago(backup.time)} ago</span>
    </>
  );
  return (
    <>
      <Table
        rows={rows}
        keyOf={(backup) => backup.id}
        columns={[
          { head: 'Backup', cell: (backup) => <code title={backup.id}>{shortId(backup)}</code> },
          { head: 'Time', cell: time },
          { head: 'Content', cell: (backup) => (backup.is_dump ? 'a dump' : <Tags list={backup.names} />) },
          rows.some((backup) => backup.release) && {
            head: 'Release',
            cell: (backup) => backup.release ?? '–',
          },
          { head: 'Size', cell: (backup) => size(backup.bytes), class: 'num' },
          { head: 'Added', cell: (backup) => size(backup.added_bytes), class: 'num opt' },
          rows.some((backup) => backup.left_out.length > 0) && {
            head: 'Left out',
            cell: (backup) => backup.left_out.join(', ') || '–',
          },
          mayChange(task.owner) && {
            head: 'Actions',
            cell: (backup) => <Actions task={task} backup={backup} />,
          },
        ]}
      />
      {backups.length > limit && (
        <div class="fix">
          <Button onClick={() => setLimit(limit * 4)}>
            Show older backups ({grouped(backups.length - limit)})
          </Button>
        </div>
      )}
      {rows.some((backup) => backup.is_dump) && (
        <Note>A dump cannot replace a volume. Download it, and load it with the database's own program.</Note>
      )}
    </>
  );
}

/** The caller provides the heading. `withCommands` adds the equivalent commands. */
export function Backups({ task, withCommands }: { task: TaskPath; withCommands?: boolean }) {
  const { data, error } = useBackups(task);
  if (!mayRead(task.owner))
    return <Note>Only users who may read the jobs of {task.owner} can see these backups.</Note>;
  if (lacksStore(error)) return <NoStore />;
  const backups = data?.items ?? [];
  return (
    <div class="backups">
      {withCommands && <RestoreNotice task={task} />}
      {mayChange(task.owner) && <BackUpNow task={task} />}
      {(error || !data) && <Placeholder error={error} rows={3} />}
      {data &&
        (backups.length > 0 ? <BackupTable task={task} backups={backups} /> : <Note>No backups yet.</Note>)}
      {withCommands && (
        <div class="fix">
          <Command text={covey('volume', 'backup', nameOf(task))} />
          {backups.length > 0 && <Command text={covey('volume', 'restore', nameOf(task))} />}
        </div>
      )}
    </div>
  );
}

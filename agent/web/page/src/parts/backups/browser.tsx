// The files of a backup.
import { useEffect, useRef, useState } from 'preact/hooks';
import { type Loaded, type Schema, post, refusalOf } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import { at, grouped, plural, printable, size } from '../../lib/format';
import { nameOf } from '../../lib/names';
import {
  Button,
  Buttons,
  ConfirmByName,
  ErrorNote,
  InfoDialog,
  Note,
  Placeholder,
  Table,
  openDialog,
} from '../../ui';
import { type Backup, COPY_TIMEOUT_MS, fileName, listFiles, titleOf } from './backup';
import { DownloadDialog } from './download';

type File = Schema<'VolumeFile'>;

interface Props {
  task: TaskPath;
  backup: Backup;
}

const kindOf = (file: File) => (file.directory ? 'directory' : 'file');

function RestoreFileDialog({
  task,
  backup,
  file,
  onDone,
}: Props & { file: File; onDone: (text: string) => void }) {
  const shown = printable(file.path);

  async function restore() {
    const { files, bytes, skipped } = await post(
      '/v1/jobs/{owner}/{name}/tasks/{index}/backups/{backup}/restore-file',
      {
        path: { ...taskPath(task), backup: backup.id },
        body: { path: file.path },
        timeoutMs: COPY_TIMEOUT_MS,
      },
    );
    const remark = skipped > 0 ? ` Skipped ${plural(skipped, 'special file')}.` : '';
    onDone(`Restored ${shown}: ${plural(files, 'file')}, ${size(bytes)}.${remark}`);
  }

  return (
    <ConfirmByName
      title={`Restore this ${kindOf(file)}`}
      name={nameOf(task)}
      submit="Restore"
      onSubmit={restore}
    >
      <p class="error">
        This copies <code>{shown}</code> from {titleOf(backup)} into the volume of the running task.{' '}
        <b>{file.directory ? 'Files with the same names are' : 'The present file is'} overwritten.</b>
        {file.directory && ' All other files stay.'}
      </p>
      <p class="soft">
        The task keeps running. For the files of a database, restore the whole backup instead.
      </p>
    </ConfirmByName>
  );
}

function Breadcrumbs({ path, onOpen }: { path: string; onOpen: (path: string) => void }) {
  const names = path ? path.split('/') : [];
  return (
    <nav class="backup-path" aria-label="Directory">
      <ol>
        {['Volumes', ...names].map((name, depth) => (
          <li key={depth}>
            <button
              class="quiet"
              aria-current={depth === names.length ? 'location' : undefined}
              onClick={() => onOpen(names.slice(0, depth).join('/'))}
            >
              {printable(name)}
            </button>
          </li>
        ))}
      </ol>
    </nav>
  );
}

export function BrowserDialog({ task, backup }: Props) {
  // An object, so that opening the same directory again repeats a failed request.
  const [place, setPlace] = useState({ path: '' });
  const [{ data, error }, setListing] = useState<Loaded<Schema<'VolumeFiles'>>>({});
  const [outcome, setOutcome] = useState('');
  const list = useRef<HTMLDivElement>(null);

  useEffect(() => {
    const reading = new AbortController();
    listFiles(task, backup, place.path, reading.signal).then(
      (data) => reading.signal.aborted || setListing({ data }),
      (error) => reading.signal.aborted || setListing({ error: refusalOf(error) }),
    );
    return () => reading.abort();
  }, [place]);

  function open(path: string) {
    setListing({});
    setPlace({ path });
    // The button that was pressed is about to disappear.
    list.current?.focus();
  }

  function name(file: File) {
    const text = printable(fileName(file.path));
    if (!file.directory) return <code>{text}</code>;
    return (
      <button class="quiet mono" onClick={() => open(file.path)}>
        {text}/
      </button>
    );
  }

  function actions(file: File) {
    const source = { task, backup, file };
    // Only a restore of the whole backup replaces a volume.
    const isVolume = place.path === '';
    return (
      <Buttons>
        <Button onClick={() => openDialog(<DownloadDialog {...source} />)}>
          {file.directory ? 'Download as tar' : 'Download'}
        </Button>
        {!isVolume && (
          <Button
            kind="grave"
            onClick={() => openDialog(<RestoreFileDialog {...source} onDone={setOutcome} />)}
          >
            Restore this {kindOf(file)}
          </Button>
        )}
      </Buttons>
    );
  }

  return (
    <InfoDialog title={`Files of ${nameOf(task)} in ${titleOf(backup)}`} kind="wide">
      <Breadcrumbs path={place.path} onOpen={open} />
      <div ref={list} class="backup-files" role="group" aria-label="Files" tabIndex={0}>
        <ErrorNote error={error} />
        {!data && !error && <Placeholder rows={4} />}
        {data?.items.length === 0 && <Note>This directory is empty.</Note>}
        {data && data.items.length > 0 && (
          <Table
            rows={data.items.toSorted((a, b) => +b.directory - +a.directory || a.path.localeCompare(b.path))}
            keyOf={(file) => file.path}
            columns={[
              { head: 'Name', cell: name },
              { head: 'Size', cell: (file) => size(file.bytes), class: 'num' },
              { head: 'Modified', cell: (file) => at(file.modified), class: 'opt' },
              { head: 'Actions', cell: actions },
            ]}
          />
        )}
      </div>
      {data && data.omitted > 0 && (
        <p class="soft">
          Smaller entries are not listed: {grouped(data.omitted)}. The tar archive of this directory has them.
        </p>
      )}
      <p class="error" role="status">
        {outcome}
      </p>
    </InfoDialog>
  );
}

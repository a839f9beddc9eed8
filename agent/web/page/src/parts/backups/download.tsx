// Downloads a file of a backup. The request needs the key, so the page receives the file before it offers it.
import { useLayoutEffect, useState } from 'preact/hooks';
import { ApiError, type Refusal, type Schema, refusalOf, request, urlOf } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import { printable, size } from '../../lib/format';
import { covey, nameOf } from '../../lib/names';
import { Buttons, CloseButton, Command, Dialog, ErrorNote, useCloseDialog } from '../../ui';
import { type Backup, fileName, shortId } from './backup';

const MAX_BYTES = 512 << 20;
/** The browser reads the file some time after the click. */
const KEEP_TIMEOUT_MS = 60_000;
const TOO_LARGE: Refusal = {
  code: 'too_large',
  message: `this is too large for the browser's memory (limit ${size(MAX_BYTES)})`,
  hint: null,
};
const CUT_OFF: Refusal = {
  code: 'failed',
  message: 'the download was interrupted, so nothing was saved',
  hint: null,
};

interface Source {
  task: TaskPath;
  backup: Backup;
  file: Pick<Schema<'VolumeFile'>, 'path' | 'directory' | 'bytes'>;
}

/** Returns only a complete file. After a failure, the agent aborts the body. */
async function receive(
  { task, backup, file }: Source,
  signal: AbortSignal,
  onProgress: (bytes: number) => void,
) {
  if (file.bytes > MAX_BYTES) throw new ApiError(TOO_LARGE);
  const url = urlOf('/v1/jobs/{owner}/{name}/tasks/{index}/backups/{backup}/download', {
    path: { ...taskPath(task), backup: backup.id },
    query: { path: file.path, archive: file.directory },
  });
  const reader = (await request(url, { signal })).body?.getReader();
  const pieces: BlobPart[] = [];
  let received = 0;
  for (;;) {
    const piece = await reader?.read().catch(() => null);
    if (!piece) throw new ApiError(CUT_OFF);
    if (piece.done) return new Blob(pieces, { type: 'application/octet-stream' });
    received += piece.value.length;
    if (received > MAX_BYTES) throw new ApiError(TOO_LARGE);
    pieces.push(piece.value);
    onProgress(received);
  }
}

function save(content: Blob, name: string) {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), KEEP_TIMEOUT_MS);
}

/** Closing the dialog cancels the download. */
export function DownloadDialog(source: Source) {
  const { task, backup, file } = source;
  const close = useCloseDialog();
  const [received, setReceived] = useState(0);
  const [error, setError] = useState<Refusal>();
  const name = printable(fileName(file.path)) + (file.directory ? '.tar' : '');

  async function download(transfer: AbortController) {
    try {
      const content = await receive(source, transfer.signal, setReceived);
      transfer.signal.throwIfAborted();
      save(content, name);
      close();
    } catch (error) {
      transfer.abort();
      setError(refusalOf(error));
    }
  }

  useLayoutEffect(() => {
    const transfer = new AbortController();
    download(transfer);
    return () => transfer.abort();
  }, []);

  // An archive is larger than its files.
  const total = Math.max(file.bytes, received);
  const part = backup.is_dump ? [] : ['--path', file.path];
  return (
    <Dialog title={`Download ${name}`}>
      {error ? (
        <>
          <ErrorNote error={error} />
          <p>This command fetches it into the current directory:</p>
          <Command text={covey('volume', 'restore', nameOf(task), shortId(backup), ...part, '--to', '.')} />
        </>
      ) : (
        <>
          <progress class="backup-progress" aria-label="Received" max={total || 1} value={received} />
          <p class="soft">
            {size(received)} of {size(total)}
          </p>
        </>
      )}
      <Buttons>
        <CloseButton label={error ? 'Close' : 'Cancel'} />
      </Buttons>
    </Dialog>
  );
}

// What the parts about backups share.
import { type Schema, post } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import { exact } from '../../lib/format';

export type Backup = Schema<'Backup'>;

/** The agent responds only when all data is copied. */
export const COPY_TIMEOUT_MS = 24 * 3600_000;
const SHORT_ID_LENGTH = 8;

export const shortId = (backup: Backup) => backup.id.slice(0, SHORT_ID_LENGTH);
export const titleOf = (backup: Backup) => `the backup of ${exact(backup.time)}`;
export const fileName = (path: string) => path.slice(path.lastIndexOf('/') + 1);

export function backUp(task: TaskPath) {
  return post('/v1/jobs/{owner}/{name}/tasks/{index}/volumes/backup', {
    path: taskPath(task),
    timeoutMs: COPY_TIMEOUT_MS,
  });
}

export function listFiles(task: TaskPath, backup: Backup, path: string, signal?: AbortSignal) {
  return post('/v1/jobs/{owner}/{name}/tasks/{index}/backups/files', {
    path: taskPath(task),
    body: { backup: backup.id, path },
    signal,
  });
}

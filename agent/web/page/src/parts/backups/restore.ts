// Restores a whole backup, like `covey stop`, `covey volume restore --replace` and `covey start`.
//
// The browser runs these steps, so a closed tab can leave the task stopped. A note in `localStorage` lets the
// user continue.
import { type Refusal, currentUser, get, invalidate, nullIf, post, refusalOf } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import { now } from '../../lib/clock';
import { warnBeforeLeaving } from '../../lib/leaving';
import { nameOf } from '../../lib/names';
import { Observable } from '../../lib/observable';
import { hasEnded } from '../state';
import { type Backup, COPY_TIMEOUT_MS, listFiles } from './backup';

/** An older note probably concerns an earlier stop of the task. */
const NOTE_TIMEOUT_MS = 7 * 24 * 3600_000;
/** For this long after a note, the task's stop may not be visible yet. */
const STOP_TIMEOUT_MS = 30_000;

export const STEPS = ['check', 'stop', 'wait', 'restore', 'start'] as const;
export type Step = (typeof STEPS)[number];

/** A restore that has stopped its task, and has not started it again. */
export interface Unfinished {
  backup: Backup;
  time: number;
  isRestored: boolean;
}

export interface Progress {
  step: Step | 'done';
  /** Whether this restore stops and starts the task. A task that was not running stays that way. */
  restarts: boolean;
  error?: Refusal;
  warning?: string | null;
}

/** The restores that this tab is running, by the name of their task. */
export const running = new Observable<ReadonlyMap<string, Restore>>(new Map());

const noteKey = (task: TaskPath) => `restore ${currentUser()} ${nameOf(task)}`;

export function unfinishedRestore(task: TaskPath): Unfinished | null {
  const note: Unfinished | null = JSON.parse(localStorage.getItem(noteKey(task)) ?? 'null');
  return note && now() - note.time < NOTE_TIMEOUT_MS ? note : null;
}

/** Call this for a task that is not stopped: someone has started it without this browser. */
export function forgetRestore(task: TaskPath) {
  const note = unfinishedRestore(task);
  if (!note || now() - note.time > STOP_TIMEOUT_MS) localStorage.removeItem(noteKey(task));
}

export async function startTask(task: TaskPath) {
  await post('/v1/jobs/{owner}/{name}/tasks/{index}/start', { path: taskPath(task) });
  localStorage.removeItem(noteKey(task));
}

export class Restore {
  readonly progress = new Observable<Progress>({ step: 'check', restarts: true });

  constructor(
    readonly task: TaskPath,
    readonly backup: Backup,
  ) {}

  /** Runs all steps, and returns whether they have succeeded. After a failure, the task is not started. */
  async run(): Promise<boolean> {
    const name = nameOf(this.task);
    const stopWarning = warnBeforeLeaving();
    running.set(new Map(running.value).set(name, this));
    try {
      await this.runSteps();
      return true;
    } catch (error) {
      this.update({ error: refusalOf(error) });
      return false;
    } finally {
      stopWarning();
      running.set(new Map([...running.value].filter(([other]) => other !== name)));
      invalidate();
    }
  }

  private async runSteps() {
    const { task, backup } = this;
    const path = taskPath(task);
    const timeoutMs = COPY_TIMEOUT_MS;
    const restarts = await this.check();
    if (restarts) {
      this.update({ step: 'stop' });
      this.note(false);
      await post('/v1/jobs/{owner}/{name}/tasks/{index}/stop', { path });
    }
    this.update({ step: 'wait', restarts });
    // This call rejects a running task, and waits for one that is stopping.
    await post('/v1/jobs/{owner}/{name}/tasks/{index}/volumes/check-restore', {
      path,
      body: { replace: true },
      timeoutMs,
    });
    this.update({ step: 'restore' });
    const { warning } = await post('/v1/jobs/{owner}/{name}/tasks/{index}/volumes/restore', {
      path,
      body: { backup: backup.id, replace: true },
      timeoutMs,
    });
    if (restarts) this.note(true);
    // After a warning, the task could start on a node that does not have the restored data.
    if (restarts && !warning) {
      this.update({ step: 'start' });
      await startTask(task);
    }
    this.update({ step: 'done', warning });
  }

  /** Fails if the user cannot read the backup. Returns whether the task must be stopped and started. */
  private async check(): Promise<boolean> {
    await listFiles(this.task, this.backup, '');
    const path = taskPath(this.task);
    const task = await get('/v1/jobs/{owner}/{name}/tasks/{index}', { path }).catch(nullIf('not_found'));
    if (task?.stopped) return unfinishedRestore(this.task) !== null;
    return task !== null && !hasEnded(task.condition);
  }

  private note(isRestored: boolean) {
    const note: Unfinished = { backup: this.backup, time: now(), isRestored };
    localStorage.setItem(noteKey(this.task), JSON.stringify(note));
  }

  private update(change: Partial<Progress>) {
    this.progress.set({ ...this.progress.value, ...change });
    invalidate();
  }
}

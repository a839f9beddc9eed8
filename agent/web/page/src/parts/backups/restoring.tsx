// The dialogs of a restore, and the notice about a task that it may have left stopped.
import { useEffect, useLayoutEffect } from 'preact/hooks';
import { mayChange, usePolled } from '../../api';
import { type TaskPath, link, taskPath } from '../../lib/address';
import { at, sentence } from '../../lib/format';
import { nameOf } from '../../lib/names';
import { useObserved } from '../../lib/observable';
import { useHoldReload } from '../../lib/reload';
import {
  Button,
  Buttons,
  CloseButton,
  ConfirmByName,
  Dialog,
  ErrorNote,
  openDialog,
  toast,
  useAction,
  useCloseDialog,
} from '../../ui';
import { Glyph } from '../state';
import { type Backup, titleOf } from './backup';
import {
  type Progress,
  Restore,
  STEPS,
  type Step,
  forgetRestore,
  running,
  startTask,
  unfinishedRestore,
} from './restore';

const TASK_INTERVAL_MS = 3000;
const STEP_TITLES: Record<Step, string> = {
  check: 'Check the backup',
  stop: 'Stop the task',
  wait: 'Wait until nothing uses the volumes',
  restore: 'Replace the volumes',
  start: 'Start the task',
};
const AFTER_FAILURE: Record<Step, string> = {
  check: 'Nothing was changed.',
  stop: 'The volumes are unchanged. The task may be stopped.',
  wait: 'The volumes are unchanged.',
  restore:
    'The volumes are replaced only once the restore is complete. If the connection was lost, it may have completed.',
  start: 'The volumes are restored, but the task may still be stopped.',
};

/** The restores whose dialog is open. */
const shown = new Set<Restore>();

function stateOf(step: Step, { step: current, error, warning }: Progress): string {
  if (step === current) return error ? 'failed' : 'starting';
  if (step === 'start' && warning) return 'todo';
  return current === 'done' || STEPS.indexOf(step) < STEPS.indexOf(current) ? 'done' : 'todo';
}

function summaryOf({ step, restarts, error, warning }: Progress) {
  if (step !== 'done' && !error) return `${STEP_TITLES[step]}… Keep this tab open.`;
  if (step !== 'done') {
    const staysStopped = restarts && (step === 'wait' || step === 'restore');
    return AFTER_FAILURE[step] + (staysStopped ? ' The task stays stopped.' : '');
  }
  if (warning) return <>The volumes are restored, but the task was not started. {sentence(warning)}</>;
  return restarts
    ? 'The volumes are restored, and the task is starting.'
    : 'The volumes are restored. The task was not running, so it was not started.';
}

function ProgressDialog({ restore }: { restore: Restore }) {
  const { task, backup } = restore;
  const progress = useObserved(restore.progress);
  const close = useCloseDialog();
  useLayoutEffect(() => {
    shown.add(restore);
    return () => void shown.delete(restore);
  }, []);
  const steps = STEPS.filter((step) => progress.restarts || (step !== 'stop' && step !== 'start'));
  const isOver = progress.error || progress.warning;
  return (
    <Dialog title={`Restore ${nameOf(task)} from ${titleOf(backup)}`}>
      <ol class="effects">
        {steps.map((step) => (
          <li key={step}>
            <Glyph state={stateOf(step, progress)} />
            <span>{STEP_TITLES[step]}</span>
          </li>
        ))}
      </ol>
      <ErrorNote error={progress.error} />
      <p role="status">{summaryOf(progress)}</p>
      {isOver && progress.step !== 'check' && (
        <p>
          You can continue or start the task in{' '}
          <a class="quiet" href={link.volume(task)} onClick={close}>
            its list of backups
          </a>
          .
        </p>
      )}
      <Buttons>
        <CloseButton />
      </Buttons>
    </Dialog>
  );
}

const showProgress = (restore: Restore) => openDialog(<ProgressDialog restore={restore} />);

/** The restore continues if its dialog is closed. The user still learns how it has ended. */
async function begin(restore: Restore) {
  showProgress(restore);
  const hasSucceeded = await restore.run();
  if (shown.has(restore)) return;
  if (hasSucceeded && !restore.progress.value.warning) toast(`Restored ${nameOf(restore.task)}`);
  else showProgress(restore);
}

function RestoreDialog({ task, backup }: { task: TaskPath; backup: Backup }) {
  const close = useCloseDialog();

  function submit() {
    close();
    begin(new Restore(task, backup));
  }

  return (
    <ConfirmByName title={`Restore ${nameOf(task)}`} name={nameOf(task)} submit="Restore" onSubmit={submit}>
      <p>
        This replaces all volumes of the task with {titleOf(backup)}, which has {backup.names.join(', ')}.{' '}
        <b>The data that is in the volumes now is lost.</b> To keep a copy, make a backup first.
      </p>
      <p class="soft">A running task is stopped for the restore, and started again afterwards.</p>
    </ConfirmByName>
  );
}

export function confirmRestore(task: TaskPath, backup: Backup) {
  const current = running.value.get(nameOf(task));
  if (current) showProgress(current);
  else openDialog(<RestoreDialog task={task} backup={backup} />);
}

/** Shows a restore that is running, or that the task is stopped. Every browser sees the latter. */
export function RestoreNotice({ task }: { task: TaskPath }) {
  const current = useObserved(running).get(nameOf(task));
  const { data, error } = usePolled('/v1/jobs/{owner}/{name}/tasks/{index}', {
    path: taskPath(task),
    intervalMs: TASK_INTERVAL_MS,
  });
  const start = useAction(() => startTask(task));
  useHoldReload(current !== undefined);
  useEffect(() => {
    if (data && !error && !data.stopped && !current) forgetRestore(task);
  }, [data]);
  if (current) {
    return (
      <div class="backups-bar reason">
        <p>A restore is running. Keep this tab open.</p>
        <Button onClick={() => showProgress(current)}>Show progress</Button>
      </div>
    );
  }
  if (!data?.stopped) return null;
  const note = unfinishedRestore(task);
  return (
    <div class="backups-bar reason">
      <p role="status">
        <b>{nameOf(task)} is stopped.</b>{' '}
        {note && (
          <>
            At {at(note.time)}, this browser {note.isRestored ? 'restored' : 'began to restore'}{' '}
            {titleOf(note.backup)}.{!note.isRestored && ' It has not seen the restore finish.'}
          </>
        )}
      </p>
      {mayChange(task.owner) && (
        <Buttons>
          {note && !note.isRestored && (
            <Button kind="main" onClick={() => confirmRestore(task, note.backup)}>
              Continue the restore
            </Button>
          )}
          <Button pending={start.pending} onClick={() => start.run()}>
            Start the task
          </Button>
        </Buttons>
      )}
      <ErrorNote error={start.error} />
    </div>
  );
}

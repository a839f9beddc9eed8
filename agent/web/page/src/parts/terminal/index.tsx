// The button that opens a terminal in a task.
import { mayChange } from '../../api';
import { nameOf } from '../../lib/names';
import { Button, Dialog, lazy, openDialog } from '../../ui';
import type { TaskPath } from '../../lib/address';

const Panel = lazy(() => import('./panel'));

export function TerminalButton({ task }: { task: TaskPath }) {
  if (!mayChange(task.owner)) return null;
  const open = () =>
    openDialog(
      <Dialog title={`Terminal in ${nameOf(task)}`} kind="wide">
        <Panel task={task} />
      </Dialog>,
    );
  return <Button onClick={open}>Terminal</Button>;
}

// Removes a job, as `covey rm --force` does.
import { ApiError, type Schema, del, get, post } from '../api';
import { link, navigate } from '../lib/address';
import { covey, nameOf } from '../lib/names';
import { Button, ConfirmByName, openDialog, toast } from '../ui';

type Job = Schema<'JobOverview'>;
type Path = { owner: string; name: string };

const POLL_INTERVAL_MS = 500;
const STOP_TIMEOUT_MS = 120_000;
const ACTIVE_STATES = ['starting', 'running', 'stopping'];

async function stopAndWait(path: Path) {
  await post('/v1/jobs/{owner}/{name}/stop', { path });
  const deadline = performance.now() + STOP_TIMEOUT_MS;
  while (performance.now() < deadline) {
    const { tasks } = await get('/v1/jobs/{owner}/{name}', { path });
    if (!tasks.some((task) => ACTIVE_STATES.includes(task.state))) return;
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  }
  const message = `${nameOf(path)} was not removed, because its tasks are still stopping`;
  throw new ApiError({ code: 'timeout', message, hint: 'try again when they have ended' });
}

function RemoveDialog({ job }: { job: Job }) {
  const name = nameOf(job);
  const path = { owner: job.owner, name: job.name };
  const hasEnded = ['stopped', 'succeeded', 'failed'].includes(job.state);

  async function remove() {
    const from = location.hash;
    if (!hasEnded) await stopAndWait(path);
    const { keeps_volumes } = await del('/v1/jobs/{owner}/{name}', { path });
    toast(`Removed ${name}${keeps_volumes ? '. Its volumes are kept' : ''}`);
    if (location.hash === from)
      navigate(job.stack ? link.stack({ ...path, name: job.stack }) : link.page('jobs'));
  }

  return (
    <ConfirmByName
      name={job.name}
      title={
        <>
          Remove <span class="mono">{name}</span>
        </>
      }
      submit="Remove"
      onSubmit={remove}
    >
      <p>
        {!hasEnded && 'Its tasks are stopped first. '}
        The cell forgets the job and its versions, and later deletes its logs. Its volumes are kept.
      </p>
      {job.stack && (
        <p>
          The next release of the stack {job.stack} creates the job again, unless you delete it there too.
        </p>
      )}
      <code class="equal">
        {covey('rm', ...(hasEnded ? [] : ['--force']), job.stack ? `job:${name}` : name)}
      </code>
    </ConfirmByName>
  );
}

export function RemoveJobButton({ job }: { job: Job }) {
  return (
    <Button kind="grave" onClick={() => openDialog(<RemoveDialog job={job} />)}>
      Remove…
    </Button>
  );
}

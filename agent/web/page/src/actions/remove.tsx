// Removes a job, as `covey rm --force` does.
import { type Schema, post } from '../api';
import { link, navigate } from '../lib/address';
import { covey, nameOf } from '../lib/names';
import { Button, ConfirmByName, openDialog, toast } from '../ui';

type Job = Schema<'JobOverview'>;

function RemoveDialog({ job }: { job: Job }) {
  const name = nameOf(job);
  const path = { owner: job.owner, name: job.name };
  const hasEnded = ['stopped', 'succeeded', 'failed'].includes(job.state);

  async function remove() {
    const from = location.hash;
    const { jobs } = await post('/v1/jobs/{owner}/{name}/remove', { path });
    toast(`Removed ${name}${jobs.some((removed) => removed.keeps_volumes) ? '. Its volumes are kept' : ''}`);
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

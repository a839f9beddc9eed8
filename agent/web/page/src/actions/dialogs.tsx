// The dialogs that show what a problem refers to, without leaving the view.
import { useLive, usePolled } from '../api';
import type { Subject } from '../lib/events';
import { sentence } from '../lib/format';
import { type Target, nameOf } from '../lib/names';
import { Events } from '../parts/events';
import { Versions } from '../parts/versions';
import { MergedLog } from '../parts/log';
import { Glyph, hasEnded } from '../parts/state';
import { InfoDialog, NameLink, Note, Placeholder } from '../ui';

const DOCTOR_INTERVAL_MS = 60_000;
const MAX_TASKS = 4;
const MAX_FINDINGS = 50;

/** The log of a task, or of the tasks of a job that are worst off. */
export function LogDialog({ of, previous }: { of: Target; previous?: boolean }) {
  const { owner, name, index } = of;
  const { data: job, error } = useLive('/v1/summary/jobs/{owner}/{name}', {
    path: { owner, name },
    query: { index },
  });
  const tasks = (job?.tasks ?? [])
    .filter((task) =>
      index === undefined ? task.node || task.exit || hasEnded(task.state) : task.index === index,
    )
    .slice(0, MAX_TASKS)
    .map((task) => ({ ...task, label: name }))
    .sort((a, b) => a.index - b.index);
  return (
    <InfoDialog
      kind="wide"
      title={
        <>
          Log of <NameLink of={of} />
        </>
      }
    >
      {!job && <Placeholder error={error} />}
      {job && tasks.length === 0 && <Note>No task has run yet.</Note>}
      {tasks.length > 0 && <MergedLog tasks={tasks} subject={nameOf(of)} previous={previous} />}
    </InfoDialog>
  );
}

export function VersionsDialog({ of }: { of: Target }) {
  const { data: job, error } = useLive('/v1/summary/jobs/{owner}/{name}', {
    path: { owner: of.owner, name: of.name },
  });
  return (
    <InfoDialog title={`Versions of ${nameOf(of)}`}>
      {job ? <Versions job={job} /> : <Placeholder error={error} rows={3} />}
    </InfoDialog>
  );
}

export function EventsDialog({ of }: { of: Subject }) {
  const { owner, job, index, node } = of;
  return (
    <InfoDialog kind="wide" title={`Events of ${owner && job ? nameOf({ owner, job, index }) : node}`}>
      <Events {...of} />
    </InfoDialog>
  );
}

/** The findings of `covey cell doctor`. */
export function DoctorDialog() {
  const { data, error } = usePolled('/v1/doctor', { intervalMs: DOCTOR_INTERVAL_MS });
  return (
    <InfoDialog kind="wide" title="Check of the cell">
      {!data && <Placeholder error={error} rows={4} />}
      {data?.items.length === 0 && <p>The check has found nothing.</p>}
      <ul class="effects findings" tabIndex={0} aria-label="Findings">
        {data?.items.slice(0, MAX_FINDINGS).map(({ severity, text, means, hint }, i) => (
          <li key={i}>
            <Glyph state={severity} />
            <span>
              {sentence(text)} {sentence(means)}
              <p class="soft">{sentence(hint)}</p>
            </span>
          </li>
        ))}
      </ul>
      <code class="equal">covey cell doctor</code>
    </InfoDialog>
  );
}

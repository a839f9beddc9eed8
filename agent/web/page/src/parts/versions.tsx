// The versions of a job, newest first.
import type { Schema } from '../api';
import { ago } from '../lib/format';
import { classes } from '../ui';

export function Versions({ job }: { job: Schema<'JobOverview'> }) {
  return (
    <ul class="versions">
      {job.versions.map(({ version, state, by, time, changed }) => (
        <li key={version}>
          <b>v{version}</b>
          <span class="soft">
            {by && `${by}, `}
            {ago(time)} ago ·{' '}
            <span class={classes(state === 'rolled_back' && 'bad')}>{state.replace('_', ' ')}</span>
          </span>
          <code class="diff">{changed}</code>
        </li>
      ))}
    </ul>
  );
}

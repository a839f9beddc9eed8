// The schedule of a job: its runs, newest first, and the times that got none.
import type { Schema } from '../api';
import { duration, sentence } from '../lib/format';
import { NameLink, Note, Section } from '../ui';
import { Glyph, toneOf } from './state';

/** The time as it is in the schedule's zone. */
const local = (time: string) => time.slice(5, 19).replace('T', ' ');

function Run({ owner, run }: { owner: string; run: Schema<'ScheduledRun'> }) {
  return (
    <tr data-row>
      <td class="name">
        <Glyph state={run.state} />
        <NameLink of={{ owner, name: run.job }} />
      </td>
      <td class="why" title={run.reason ?? undefined}>
        <span class={toneOf(run.state)}>{run.state}</span>
        {run.manual && ' · triggered'}
        {run.reason && ` · ${run.reason}`}
      </td>
      <td class="num soft">{local(run.time)}</td>
      <td class="num faint">{run.duration_ms !== null && duration(run.duration_ms)}</td>
    </tr>
  );
}

export function Schedule({ job: { owner, reason, schedule } }: { job: Schema<'JobOverview'> }) {
  if (!schedule) return null;
  const { cron, timezone, runs, skipped } = schedule;
  const beside = (
    <>
      <code>{cron}</code>
      <span class="soft">{timezone}</span>
    </>
  );
  return (
    <Section heading="Schedule" beside={beside}>
      {reason && <Note>{sentence(reason)}</Note>}
      {runs.length > 0 && (
        <table class="tasks">
          <thead>
            <tr>
              <th>Run</th>
              <th>State</th>
              <th class="num">Time</th>
              <th class="num">Took</th>
            </tr>
          </thead>
          <tbody>
            {runs.toReversed().map((run) => (
              <Run key={run.job} owner={owner} run={run} />
            ))}
          </tbody>
        </table>
      )}
      {skipped.map(({ first, last, reason }) => (
        <Note key={first}>
          Skipped {local(first)}
          {last !== first && ` to ${local(last)}`}: {reason}.
        </Note>
      ))}
    </Section>
  );
}

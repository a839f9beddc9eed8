// All jobs, worst first.
import type { ComponentChildren } from 'preact';
import { currentUser, mayChange, useLive, useSummaryPart } from '../api';
import { type ViewProps, link } from '../lib/address';
import { grouped } from '../lib/format';
import { CutNote, JobTable } from '../parts/tables';
import { Chips, Note, Placeholder, Title } from '../ui';

const BANDS = ['free', 'batch', 'production', 'monitoring'] as const;

function choice([name, count]: [string, number]): [string, ComponentChildren] {
  const label = (
    <>
      {name === 'troubled' ? 'with problems' : name} <span class="faint">{grouped(count)}</span>
    </>
  );
  return [name, label];
}

export default function JobsView({ query: { show = 'all' } }: ViewProps) {
  const { all, troubled, bands } = useSummaryPart((cell) => cell.job_counts);
  const { data, error } = useLive('/v1/summary/jobs', {
    query: { troubled: show === 'troubled' || undefined, band: BANDS.find((band) => band === show) },
  });
  return (
    <>
      <Title heading="Jobs">
        <div class="title-actions">
          <Chips
            parameter="show"
            chosen={show}
            choices={Object.entries({ all, troubled, ...bands }).map(choice)}
          />
          {mayChange(currentUser()) && (
            <a class="button" href={link.page('deploy')}>
              Deploy
            </a>
          )}
        </div>
      </Title>
      {!data && <Placeholder error={error} />}
      {data && (data.total > 0 ? <JobTable jobs={data.items} detailed /> : <Note>No such jobs.</Note>)}
      {data && <CutNote shown={data.items.length} total={data.total} />}
    </>
  );
}

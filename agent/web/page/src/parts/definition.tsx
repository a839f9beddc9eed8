// What a job is: its image, its addresses and its job file.
import { type Schema, usePolled } from '../api';
import { link } from '../lib/address';
import { printable } from '../lib/format';
import { covey, nameOf } from '../lib/names';
import { isTable, toToml } from '../lib/toml';
import { AddressLink, Command, Facts, ImageName, NameLink, Placeholder, Section } from '../ui';
import { scheduleOf } from './state';

type Job = Schema<'JobOverview'>;

/** How the agent replaces the values of variables and the contents of files. */
const HIDDEN_VALUE = /"\(hidden: [^"]*\)"/g;

function addressList(addresses: string[] = []) {
  const lines = addresses.map((address) => (
    <div key={address} class="address-line">
      <AddressLink address={address} />
    </div>
  ));
  return lines.length > 0 && lines;
}

export function JobFacts({ job }: { job: Job }) {
  const { owner, image, stack } = job;
  const schedule = scheduleOf(job);
  const stackLink = stack && (
    <a class="mono quiet" href={link.stack({ owner, name: stack })}>
      {nameOf({ owner, name: stack })}
    </a>
  );
  return (
    <section class="about" aria-label="About">
      <Facts
        list={[
          ['stack', stackLink],
          ['image', image && <ImageName image={image} />],
          ['count', job.scaling?.explanation.map((line) => <div key={line}>{line}</div>)],
          ['reachable at', addressList(job.urls)],
          ['in the cell', addressList(job.cell_addresses)],
          ['run of', schedule && <NameLink of={{ owner, name: schedule }} />],
        ]}
      />
    </section>
  );
}

/** Only for a user who may read the job. */
export function Definition({ job }: { job: Job }) {
  // The response lists every task, so it is requested again only when the job has changed.
  const { data, error } = usePolled('/v1/jobs/{owner}/{name}', {
    path: { owner: job.owner, name: job.name },
    intervalMs: Infinity,
    revision: JSON.stringify(job.read),
  });
  const document = data?.document;
  if (data && !isTable(document)) return null;
  return (
    <Section heading="Definition">
      {isTable(document) ? (
        <pre class="file definition" tabIndex={0}>
          {printable(toToml(document)).replace(HIDDEN_VALUE, '(hidden)')}
        </pre>
      ) : (
        <Placeholder error={error} rows={3} />
      )}
      <div class="fix">
        <Command text={covey('show', '--toml', nameOf(job))} />
      </div>
    </Section>
  );
}

// The domains of jobs, and the state of their certificates.
import { type Schema, usePolled } from '../api';
import { now } from '../lib/clock';
import { ago, sentence, until } from '../lib/format';
import { nameOf } from '../lib/names';
import { Inventory } from '../parts/inventory';
import { StateWord } from '../parts/state';
import { AddressLink, type Column, NameLink, Title } from '../ui';

const expiry = (time: string) => (Date.parse(time) > now() ? <>in {until(time)}</> : <>{ago(time)} ago</>);

const COLUMNS: Column<Schema<'DomainRoute'>>[] = [
  {
    head: 'Domain',
    cell: ({ url, domain, path, settings }) => (
      <>
        <AddressLink address={url || `https://${domain}${path}`} />
        {settings.length > 0 && <p class="soft">{settings.join(', ')}</p>}
      </>
    ),
  },
  {
    head: 'Job',
    cell: (route) => (
      <>
        <NameLink of={route} /> {route.stopped && <StateWord state="stopped" />}
      </>
    ),
  },
  {
    head: 'Certificate',
    cell: ({ certificate, failure, hint }) => (
      <>
        <StateWord state={certificate} />
        {failure && (
          <p class="soft">
            {sentence(failure)} {sentence(hint)}
          </p>
        )}
      </>
    ),
  },
  { head: 'Expires', cell: ({ expires }) => (expires ? expiry(expires) : '–') },
];

export default function DomainsView() {
  return (
    <>
      <Title
        heading="Domains"
        lead="covey starts routing a domain as soon as it has a certificate, or at once if it uses plain HTTP."
      />
      <Inventory
        list={usePolled('/v1/domains')}
        keyOf={(route) => `${route.domain}${route.path} ${nameOf(route)}`}
        columns={COLUMNS}
        empty={
          <>
            No domains yet. Add one to a job file: <code>domain = "app.example.org"</code>
          </>
        }
      />
    </>
  );
}

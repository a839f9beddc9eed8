// The names of secrets, and the jobs that need them. The API has no route that returns a value.
import { Fragment } from 'preact';
import { type Schema, currentUser, del, mayChange, usePolled } from '../api';
import { ago } from '../lib/format';
import { nameOf } from '../lib/names';
import { Inventory } from '../parts/inventory';
import { SetSecretButton } from '../parts/secrets';
import { Button, Buttons, ConfirmByName, NameLink, Title, openDialog, toast } from '../ui';
import '../css/people.css';

type Secret = Schema<'KnownSecret'>;

function RemoveDialog({ secret }: { secret: Secret }) {
  const { owner, name } = secret;

  async function remove() {
    await del('/v1/secrets/{owner}/{name}', { path: { owner, name } });
    toast(`${nameOf(secret)} is removed`);
  }

  return (
    <ConfirmByName
      title={`Remove the secret ${nameOf(secret)}?`}
      name={name}
      submit="Remove the secret"
      onSubmit={remove}
    >
      <p>Its value is deleted, and cannot be restored.</p>
    </ConfirmByName>
  );
}

function SecretButtons({ secret }: { secret: Secret }) {
  if (!mayChange(secret.owner)) return null;
  return (
    <Buttons>
      <SetSecretButton owner={secret.owner} name={secret.name} />
      {secret.jobs.length === 0 && (
        <Button
          kind="grave"
          aria-label={`Remove ${nameOf(secret)}`}
          onClick={() => openDialog(<RemoveDialog secret={secret} />)}
        >
          Remove
        </Button>
      )}
    </Buttons>
  );
}

function versionOf({ version, lost }: Secret) {
  return (
    <>
      v{version} {lost && <span class="bad">is lost: set the secret again</span>}
    </>
  );
}

function jobsOf({ owner, jobs }: Secret) {
  if (jobs.length === 0) return '–';
  return jobs.map((job, i) => (
    <Fragment key={job}>
      {i > 0 && ', '}
      <NameLink of={{ owner, job }} />
    </Fragment>
  ));
}

export default function SecretsView() {
  const secrets = usePolled('/v1/secrets');
  const mayChangeAny = secrets.data?.items.some(({ owner }) => mayChange(owner)) ?? false;
  return (
    <>
      <Title
        heading="Secrets"
        lead="The page cannot read the values. You can remove a secret once no job uses it."
      >
        <Buttons>
          <SetSecretButton owner={currentUser()} kind="main" />
        </Buttons>
      </Title>
      <Inventory
        list={secrets}
        empty="No secrets yet. A job that names a secret gets it as a file in /run/secrets."
        keyOf={nameOf}
        columns={[
          { head: 'Secret', cell: (secret) => <code>{nameOf(secret)}</code> },
          { head: 'Version', cell: versionOf },
          {
            head: 'Set',
            cell: ({ set, by }) => (
              <>
                {ago(set)} ago by {by ?? 'covey'}
              </>
            ),
          },
          { head: 'Used by', cell: jobsOf },
          mayChangeAny && {
            head: 'Actions',
            class: 'row-actions',
            cell: (secret) => <SecretButtons secret={secret} />,
          },
        ]}
      />
    </>
  );
}

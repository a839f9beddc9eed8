// The settings of a stack: its repository, its secrets, and its removal.
import { post, usePolled } from '../../api';
import { link, navigate } from '../../lib/address';
import { ago } from '../../lib/format';
import { nameOf } from '../../lib/names';
import { SetSecretButton } from '../../parts/secrets';
import {
  Button,
  Buttons,
  ConfirmByName,
  FormDialog,
  Note,
  Placeholder,
  Section,
  Table,
  openDialog,
  toast,
} from '../../ui';
import { FollowForm } from './follow';
import { report } from './notes';
import { type Stack, pathTo, serviceName } from './stack';

function Unfollow({ stack }: { stack: Stack }) {
  const previews = stack.git?.previews.map((preview) => preview.stack) ?? [];
  const hasRelease = stack.release.release > 0;

  async function send() {
    const body = { delete_previews: previews.length > 0 };
    await post('/v1/stacks/{owner}/{name}/unfollow', { path: pathTo(stack), body });
    toast(`${nameOf(stack)} no longer follows the repository`);
    if (!hasRelease) navigate(link.page('stacks'));
  }

  const form = { title: 'Stop following the repository', submit: 'Stop following', onSubmit: send };
  const effect = (
    <p>
      New commits are no longer released, and the credentials for the repository are deleted.
      {hasRelease && ' The stack keeps running.'}
    </p>
  );
  if (previews.length === 0) return <FormDialog {...form}>{effect}</FormDialog>;
  return (
    <ConfirmByName {...form} name={stack.name}>
      {effect}
      <p class="bad">
        These previews are deleted with their data: <code>{previews.join(', ')}</code>.
      </p>
    </ConfirmByName>
  );
}

function Repository({ stack }: { stack: Stack }) {
  const following = stack.git?.following;
  return (
    <Section heading="Git repository">
      <div class="stack">
        <p class="soft">
          {following
            ? 'The cell builds and releases each new commit of this branch.'
            : 'The cell can build and release each new commit of a branch. Its Compose file then replaces the present one.'}
        </p>
        <FollowForm
          key={following?.source.url}
          stack={pathTo(stack)}
          following={following}
          buttons={
            following && (
              <Button onClick={() => openDialog(<Unfollow stack={stack} />)}>Stop following</Button>
            )
          }
        />
      </div>
    </Section>
  );
}

function Secrets({ stack: { owner, name, services } }: { stack: Stack }) {
  const { data, error } = usePolled('/v1/secrets');
  const isService = (job: string) => services.some((service) => service.name === job);
  const secrets = data?.items.filter(
    (secret) => secret.owner === owner && (secret.name.startsWith(`${name}.`) || secret.jobs.some(isService)),
  );
  return (
    <Section heading="Secrets">
      {!secrets && <Placeholder error={error} rows={2} />}
      {secrets?.length === 0 && <Note>No secret has been set for this stack.</Note>}
      {secrets && secrets.length > 0 && (
        <Table
          rows={secrets}
          keyOf={(secret) => secret.name}
          columns={[
            { head: 'Secret', cell: (secret) => <code>{secret.name}</code> },
            {
              head: 'Used by',
              cell: ({ jobs }) => jobs.map((job) => serviceName(name, job)).join(', ') || '–',
            },
            {
              head: 'Set',
              cell: ({ lost, set }) => (lost ? <span class="bad">lost</span> : <>{ago(set)} ago</>),
            },
            {
              head: 'Value',
              class: 'num',
              cell: (secret) => <SetSecretButton owner={owner} name={secret.name} />,
            },
          ]}
        />
      )}
      <div class="stack">
        <SetSecretButton owner={owner} />
      </div>
    </Section>
  );
}

function Remove({ stack, volumes }: { stack: Stack; volumes: boolean }) {
  async function send() {
    const { notes } = await post('/v1/stacks/{owner}/{name}/remove', {
      path: pathTo(stack),
      body: { volumes },
    });
    navigate(link.page('stacks'));
    report(`${nameOf(stack)} was removed`, notes);
  }

  return (
    <ConfirmByName
      name={stack.name}
      title={`Remove ${nameOf(stack)}`}
      submit={volumes ? 'Remove and delete the data' : 'Remove and keep the data'}
      onSubmit={send}
    >
      <p>
        This stops and removes <code>{stack.services.map(({ service }) => service).join(', ')}</code>.
      </p>
      {volumes ? (
        <p class="bad">
          The stack's volumes are deleted too, unless they are external. This cannot be undone.
        </p>
      ) : (
        <p>
          If the stack has volumes, they stay, and so do its variables, secrets and releases. A new stack of
          this name uses them.
        </p>
      )}
    </ConfirmByName>
  );
}

function Removal({ stack }: { stack: Stack }) {
  const ask = (volumes: boolean) => () => openDialog(<Remove stack={stack} volumes={volumes} />);
  return (
    <Section heading="Remove the stack">
      {stack.git?.following ? (
        <Note>
          {stack.git.preview_of
            ? 'This preview is removed when its branch is deleted.'
            : 'Stop following the repository first. Otherwise the next commit would bring the stack back.'}
        </Note>
      ) : (
        <div class="stack">
          <p class="soft">You can keep the data in its volumes, or delete it too.</p>
          <Buttons>
            <Button kind="grave" onClick={ask(false)}>
              Remove
            </Button>
            <Button kind="grave" onClick={ask(true)}>
              Remove with its data
            </Button>
          </Buttons>
        </div>
      )}
    </Section>
  );
}

export default function Settings({ stack }: { stack: Stack }) {
  return (
    <div class="settings">
      {!stack.git?.preview_of && <Repository stack={stack} />}
      <div>
        <Secrets stack={stack} />
        <Removal stack={stack} />
      </div>
    </div>
  );
}

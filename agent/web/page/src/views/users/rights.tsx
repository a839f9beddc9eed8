// Grants and revokes the rights of a user.
import { Fragment } from 'preact';
import { useState } from 'preact/hooks';
import { type Schema, post } from '../../api';
import { wordsOf } from '../../lib/names';
import { Checkbox, FormDialog, TextInput, toast } from '../../ui';

const COMMON_RIGHTS = [
  ['jobs:TEAM', 'Change the stacks and jobs of a team or another user. A new name creates a team.'],
  ['read.jobs', 'See the environment, logs and versions of all jobs.'],
  ['admin.jobs', 'See and change all jobs.'],
  ['domain:example.org', 'Serve this domain and the names below it.'],
  ['ports:8000-8099', 'Publish these ports on the nodes.'],
  ['build', 'Build images in the cell.'],
  ['band.production', 'Run jobs in the band production without a quota.'],
];

function CommonRights() {
  return (
    <>
      <dl class="facts common-rights">
        {COMMON_RIGHTS.map(([right, text]) => (
          <Fragment key={right}>
            <dt>
              <code>{right}</code>
            </dt>
            <dd>{text}</dd>
          </Fragment>
        ))}
      </dl>
      <p class="soft">
        <code>covey user grant --help</code> lists all rights.
      </p>
    </>
  );
}

export function RightsDialog({ user }: { user: Schema<'User'> }) {
  const [typed, setTyped] = useState('');
  const [take, setTake] = useState<string[]>([]);
  const give = wordsOf(typed);

  async function apply() {
    const { changed } = await post('/v1/users/{user}/grants', {
      path: { user: user.name },
      body: { give, take },
    });
    toast(changed ? `The rights of ${user.name} have changed` : `${user.name} already has these rights`);
  }

  return (
    <FormDialog
      title={`Rights of ${user.name}`}
      submit="Change the rights"
      disabled={give.length + take.length === 0}
      onSubmit={apply}
    >
      {user.read_only && <p>This user may only look, whichever rights they have.</p>}
      {user.grants?.map((right) => (
        <Checkbox
          key={right}
          label={
            <>
              Revoke <code>{right}</code>
            </>
          }
          value={take.includes(right)}
          onChange={(isTaken) =>
            setTake(isTaken ? [...take, right] : take.filter((other) => other !== right))
          }
        />
      ))}
      <TextInput
        label="Grant"
        hint="Separate several rights with spaces."
        value={typed}
        onChange={setTyped}
      />
      <CommonRights />
    </FormDialog>
  );
}

// Adds a user, or gives an existing one a new link.
import { useState } from 'preact/hooks';
import { type Schema, post, usePolled } from '../../api';
import { SignInLink, useNextDialog } from '../../parts/people/credentials';
import { SignInAgain, useIsSignInOld } from '../../parts/people/recent-sign-in';
import { Command, FormDialog, InfoDialog, Select, TextInput } from '../../ui';

const ROLES = [
  ['user', 'User'],
  ['admin', 'Admin'],
  ['reader', 'Read-only'],
] as const;

const ROLE_HINTS = {
  user: 'A user may change their own stacks and jobs. You can grant more rights afterwards.',
  admin: 'An admin may change everything, and can become root on every node.',
  reader: 'This user sees every job with its environment and logs, and can change nothing.',
};

function InvitationDialog({ user }: { user: Schema<'NewUser'> }) {
  return (
    <InfoDialog title={`Send this to ${user.name}`}>
      <SignInLink link={user.link} code={user.code} />
      <p>For the command line, they run this on their machine. It also works once within a day:</p>
      <Command text={user.login_command} label="the login command" />
      <p class="soft">
        Send these privately, because anyone who has one can sign in as <code>{user.name}</code>. They are not
        shown again.
      </p>
    </InfoDialog>
  );
}

export function AddUserDialog() {
  const [typed, setTyped] = useState('');
  const [role, setRole] = useState<keyof typeof ROLE_HINTS>('user');
  const mustSignIn = useIsSignInOld() && role === 'admin';
  const showNext = useNextDialog();
  const name = typed.trim();
  // The agent would hand out a link to the existing account, with the rights that it has.
  const exists = usePolled('/v1/users').data?.items.some((user) => user.name === name);

  async function add() {
    const body = { name, admin: role === 'admin', read_only: role === 'reader' };
    showNext(<InvitationDialog user={await post('/v1/users', { body })} />);
  }

  return (
    <FormDialog
      title="Add a user"
      submit="Add the user"
      disabled={!name || exists || mustSignIn}
      onSubmit={add}
    >
      <TextInput
        label="Name"
        hint="Lower-case letters, digits and hyphens."
        value={typed}
        onChange={setTyped}
      />
      {exists && (
        <p class="wait" role="status">
          This user already exists. To let them sign in again, choose New link in their row.
        </p>
      )}
      <Select label="Role" hint={ROLE_HINTS[role]} options={ROLES} value={role} onChange={setRole} />
      {mustSignIn && <SignInAgain what="Adding an admin" />}
    </FormDialog>
  );
}

export function NewLinkDialog({ user }: { user: Schema<'User'> }) {
  const body = { name: user.name, admin: user.role === 'admin', read_only: user.read_only };
  const mustSignIn = useIsSignInOld() && body.admin;
  const showNext = useNextDialog();
  const create = async () => showNext(<InvitationDialog user={await post('/v1/users', { body })} />);
  return (
    <FormDialog
      title={`New link for ${user.name}`}
      submit="Create the link"
      disabled={mustSignIn}
      onSubmit={create}
    >
      <p>
        The link replaces one that is still unused, and their rights and browsers stay as they are. An earlier
        login command works until it expires, unless you revoke it under Tokens.
      </p>
      {mustSignIn && <SignInAgain what="A link for an admin" />}
    </FormDialog>
  );
}

// The browsers in which a user is signed in.
import { type Schema, del, signOut, usePolled, useSession } from '../../api';
import { ago, until } from '../../lib/format';
import { Button, FormDialog, Note, Placeholder, Table, openDialog, toast } from '../../ui';
import '../../css/people.css';

type Browser = Schema<'Browser'>;

const labelOf = (browser: Browser) => browser.label || 'A browser';

export function SignOutDialog() {
  return (
    <FormDialog title="Sign out?" submit="Sign out" grave onSubmit={signOut}>
      <p>You need a new link to sign in again. Edits that you have not applied in this tab are discarded.</p>
    </FormDialog>
  );
}

function RevokeDialog({ browser }: { browser: Browser }) {
  async function revoke() {
    await del('/v1/browsers/{id}', { path: { id: browser.id } });
    toast('The browser is signed out');
  }

  return (
    <FormDialog title={`Revoke ${labelOf(browser)}?`} submit="Revoke" grave onSubmit={revoke}>
      <p>
        This browser signed in as <code>{browser.user}</code> {ago(browser.signed_in)} ago. It is signed out
        at once, and needs a new link to sign in again.
      </p>
    </FormDialog>
  );
}

export function Browsers({ user }: { user: string }) {
  const session = useSession();
  const { data, error } = usePolled('/v1/browsers', { query: { user } });
  if (!data) return <Placeholder error={error} rows={2} />;
  if (data.items.length === 0) return <Note>No browser has signed in with a link.</Note>;

  // A read-only user may sign their browsers out, but `covey ui --read-only` may not.
  const mayRevoke = !session.read_only || session.browser !== null;
  const isThis = (browser: Browser) => browser.id === session.browser;
  const label = (browser: Browser) => (
    <>
      {labelOf(browser)} {isThis(browser) && <span class="tag">this browser</span>}
    </>
  );
  const revokeButton = (browser: Browser) => (
    <Button
      kind="grave"
      aria-label={`Revoke ${isThis(browser) ? 'this browser' : labelOf(browser)}`}
      onClick={() => openDialog(isThis(browser) ? <SignOutDialog /> : <RevokeDialog browser={browser} />)}
    >
      Revoke
    </Button>
  );
  return (
    <Table
      rows={data.items.toSorted((a, b) => b.signed_in.localeCompare(a.signed_in))}
      keyOf={(browser) => browser.id}
      columns={[
        { head: 'Browser', cell: label },
        { head: 'Signed in', cell: (browser) => <>{ago(browser.signed_in)} ago</> },
        { head: 'Expires', cell: (browser) => <>in {until(browser.expires)}</> },
        mayRevoke && { head: 'Actions', class: 'row-actions', cell: revokeButton },
      ]}
    />
  );
}

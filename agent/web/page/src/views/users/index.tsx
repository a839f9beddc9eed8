// Users with their rights, and how much of its quota each owner uses.
import { type Schema, currentUser, del, isAdmin, mayChange, usePolled } from '../../api';
import { plural } from '../../lib/format';
import { Inventory } from '../../parts/inventory';
import { Browsers } from '../../parts/people/browsers';
import { Button, Buttons, ConfirmByName, InfoDialog, Tags, Title, openDialog, toast } from '../../ui';
import { AddUserDialog, NewLinkDialog } from './add';
import { BandQuota } from './quota';
import { RightsDialog } from './rights';

type User = Schema<'User'>;

/** A team has a quota, but no user. */
interface Owner {
  name: string;
  user?: User;
  quotas: Schema<'Quota'>[];
}

function ownersOf(users: User[], quotas: Schema<'Quota'>[]): Owner[] {
  const byName = new Map(users.map((user) => [user.name, user]));
  const byOwner = Map.groupBy(quotas, (quota) => quota.owner);
  const names = [...new Set([...byName.keys(), ...byOwner.keys()])].sort();
  return names.map((name) => ({ name, user: byName.get(name), quotas: byOwner.get(name) ?? [] }));
}

function RemoveDialog({ name }: { name: string }) {
  async function remove() {
    await del('/v1/users/{user}', { path: { user: name } });
    toast(`${name} is removed`);
  }

  return (
    <ConfirmByName title={`Remove ${name}?`} name={name} submit="Remove the user" onSubmit={remove}>
      {name === currentUser() && <p class="bad">This is your own account.</p>}
      <p>
        This signs <code>{name}</code> out of every browser and command line at once, and ends their rights,
        links and API tokens. Their jobs keep running.
      </p>
    </ConfirmByName>
  );
}

function UserButtons({ user }: { user: User }) {
  const { name } = user;
  return (
    <Buttons>
      {user.role !== 'admin' && (
        <Button aria-label={`Rights of ${name}`} onClick={() => openDialog(<RightsDialog user={user} />)}>
          Rights
        </Button>
      )}
      <Button aria-label={`New link for ${name}`} onClick={() => openDialog(<NewLinkDialog user={user} />)}>
        New link
      </Button>
      <Button
        kind="grave"
        aria-label={`Remove ${name}`}
        onClick={() => openDialog(<RemoveDialog name={name} />)}
      >
        Remove
      </Button>
    </Buttons>
  );
}

function BrowsersButton({ name, count }: { name: string; count: number }) {
  if (count === 0) return <>–</>;
  const text = plural(count, 'browser');
  const show = () =>
    openDialog(
      <InfoDialog title={`Browsers of ${name}`} kind="wide">
        <Browsers user={name} />
      </InfoDialog>,
    );
  return (
    <button class="quiet" aria-label={`${text} of ${name}`} onClick={show}>
      {text}
    </button>
  );
}

function roleOf({ user }: Owner) {
  if (!user) return <span class="faint">no login</span>;
  return user.read_only ? 'read-only' : user.role;
}

export default function UsersView() {
  const users = usePolled('/v1/users');
  const quotas = usePolled('/v1/quotas');
  const browsers = usePolled('/v1/browsers', isAdmin() ? {} : null);
  const browsersOf = Map.groupBy(browsers.data?.items ?? [], (browser) => browser.user);
  const data = users.data && { ...users.data, items: ownersOf(users.data.items, quotas.data?.items ?? []) };
  const hasQuotas = Boolean(quotas.data?.items.length);
  const lead = 'The people who can use this cell.';
  return (
    <>
      <Title
        heading="Users"
        lead={hasQuotas ? `${lead} A quota limits what the tasks of an owner may request in a band.` : lead}
      >
        {mayChange() && (
          <Buttons>
            <Button kind="main" onClick={() => openDialog(<AddUserDialog />)}>
              Add a user
            </Button>
          </Buttons>
        )}
      </Title>
      <Inventory
        list={{ data, error: users.error ?? quotas.error ?? browsers.error }}
        empty="No users yet. A new user gets a link for the browser, and a command to log in."
        keyOf={(owner) => owner.name}
        columns={[
          { head: 'User', class: 'name', cell: ({ name }) => <code>{name}</code> },
          { head: 'Role', cell: roleOf },
          { head: 'Rights', cell: ({ user }) => (user?.grants?.length ? <Tags list={user.grants} /> : '–') },
          hasQuotas && {
            head: 'Quota',
            cell: ({ quotas }) =>
              quotas.length > 0 ? quotas.map((quota) => <BandQuota key={quota.band} quota={quota} />) : '–',
          },
          isAdmin() && {
            head: 'Browsers',
            cell: ({ name }) => <BrowsersButton name={name} count={browsersOf.get(name)?.length ?? 0} />,
          },
          mayChange() && {
            head: 'Actions',
            class: 'row-actions',
            cell: ({ user }) => user && <UserButtons user={user} />,
          },
        ]}
      />
    </>
  );
}

// Tokens for programs, nodes and logins, and the sign-in links that are still unused.
import { useState } from 'preact/hooks';
import { type Schema, currentUser, del, isAdmin, mayChange, post, usePolled, useSummaryPart } from '../api';
import { now } from '../lib/clock';
import { until } from '../lib/format';
import { wordsOf } from '../lib/names';
import { AddNodeButton } from '../parts/add-node';
import { Inventory } from '../parts/inventory';
import { useNextDialog, useWithSecret } from '../parts/people/credentials';
import {
  Button,
  Buttons,
  Checkbox,
  Command,
  FormDialog,
  InfoDialog,
  Select,
  Tags,
  TextInput,
  Title,
  openDialog,
  toast,
} from '../ui';

type Token = Schema<'KnownToken'>;

const DAY_MS = 86_400_000;
const LIFETIMES = [
  [DAY_MS, '1 day'],
  [30 * DAY_MS, '30 days'],
  [90 * DAY_MS, '90 days'],
  [365 * DAY_MS, '1 year'],
] as const;

const KINDS: Partial<Record<string, string>> = {
  api: 'API token',
  link: 'sign-in link',
  metrics: 'metrics token',
  node: 'node token',
  worker: 'worker token',
  user: 'login token',
  admin: 'admin login token',
};

const kindOf = (token: Token) => KINDS[token.role] ?? token.role;
const describe = (token: Token) => `the ${kindOf(token)} ${token.name ?? token.id}`;
const isUsedUp = (token: Token) => token.uses > 0 && token.used >= token.uses;
/** `expires` is empty for a token that is listed only because nodes joined with it. */
const isUsable = (token: Token) => !isUsedUp(token) && Date.parse(token.expires) > now();

function TokenDialog({ token }: { token: Schema<'NewToken'> }) {
  const server = useSummaryPart(
    (cell) => cell.nodes.find((node) => node.state === 'alive' && !node.worker)?.addr ?? 'HOST:7411',
  );
  return (
    <InfoDialog title={`The API token ${token.name}`}>
      <p>Copy the token now. The cell stores only its hash, so it cannot be shown again.</p>
      <Command text={token.token} label="the token" plain />
      <p>
        Store it in your CI system as the secret <code>COVEY_TOKEN</code>. With that variable, a command needs
        only the address of a node:
      </p>
      <Command text={`COVEY_SERVER=${server} covey ps`} />
      <p class="soft">It expires in {until(token.expires)}.</p>
    </InfoDialog>
  );
}

function NewTokenDialog() {
  const [name, setName] = useState('');
  const [owner, setOwner] = useState(currentUser());
  const [stack, setStack] = useState('');
  const [rights, setRights] = useState('');
  const [isReadOnly, setReadOnly] = useState(false);
  const [ttlMs, setTtlMs] = useState(90 * DAY_MS);
  const showNext = useNextDialog();
  const body = useWithSecret({
    name: name.trim(),
    owner: owner.trim(),
    stack: stack.trim() || undefined,
    read_only: isReadOnly,
    rights: isReadOnly ? [] : wordsOf(rights),
    ttl_ms: ttlMs,
  });
  const create = async () => showNext(<TokenDialog token={await post('/v1/api-tokens', { body })} />);
  return (
    <FormDialog
      title="New API token"
      submit="Create the token"
      disabled={!body.name || !body.owner}
      onSubmit={create}
    >
      <TextInput
        label="Name"
        hint="The audit log shows it, for example ci."
        value={name}
        onChange={setName}
      />
      {isAdmin() && (
        <TextInput
          label="Owner"
          hint="The user or team for which the token acts."
          value={owner}
          onChange={setOwner}
        />
      )}
      <TextInput
        label="Stack"
        hint="Limits the token to one stack. Leave it empty for all stacks and jobs of the owner."
        value={stack}
        onChange={setStack}
      />
      <Checkbox
        label="Read-only"
        hint="The token can change nothing."
        value={isReadOnly}
        onChange={setReadOnly}
      />
      {!isReadOnly && (
        <TextInput
          label="Rights"
          hint="Only if its jobs need any, for example: build domain:example.org"
          value={rights}
          onChange={setRights}
        />
      )}
      <Select label="Lifetime" options={LIFETIMES} value={ttlMs} onChange={setTtlMs} />
    </FormDialog>
  );
}

function RevokeDialog({ token }: { token: Token }) {
  async function revoke() {
    await del('/v1/tokens/{id}', { path: { id: token.id } });
    toast(`Revoked ${describe(token)}`);
  }

  return (
    <FormDialog title={`Revoke ${describe(token)}?`} submit="Revoke" grave onSubmit={revoke}>
      <p>It stops working at once, and cannot be restored.</p>
      {token.nodes && <p>The nodes that joined with it stay in the cell: {token.nodes.join(', ')}.</p>}
    </FormDialog>
  );
}

function RevokeButton({ token }: { token: Token }) {
  return (
    <Button
      kind="grave"
      aria-label={`Revoke ${describe(token)}`}
      onClick={() => openDialog(<RevokeDialog token={token} />)}
    >
      Revoke
    </Button>
  );
}

function scopeOf({ api, uses, used, nodes }: Token) {
  if (api) {
    return (
      <>
        {api.stack ? 'the stack' : 'all jobs of'}{' '}
        <code>{api.stack ? `${api.owner}/${api.stack}` : api.owner}</code>{' '}
        <Tags list={[...(api.read_only ? ['read-only'] : []), ...(api.rights ?? [])]} />
      </>
    );
  }
  if (nodes) return `used by ${nodes.join(', ')}` + (used < uses ? `; ${uses - used} left` : '');
  return uses > 0 ? `used ${used} of ${uses}` : '–';
}

function expiryOf(token: Token) {
  if (isUsable(token)) return <>in {until(token.expires)}</>;
  return <span class="faint">{isUsedUp(token) ? 'used up' : 'expired'}</span>;
}

/** The usable tokens come first. */
function inOrder(tokens: Token[]): Token[] {
  return tokens.toSorted(
    (a, b) => Number(isUsable(b)) - Number(isUsable(a)) || describe(a).localeCompare(describe(b)),
  );
}

export default function TokensView() {
  const { data, error } = usePolled('/v1/tokens');
  const mayManage = mayChange(currentUser());
  return (
    <>
      <Title
        heading="Tokens"
        lead="An API token lets a program, such as your CI system, act for a user or a team."
      >
        {mayManage && (
          <Buttons>
            <Button kind="main" onClick={() => openDialog(<NewTokenDialog />)}>
              New API token
            </Button>
            <AddNodeButton />
          </Buttons>
        )}
      </Title>
      <Inventory
        list={{ data: data && { ...data, items: inOrder(data.items) }, error }}
        empty={isAdmin() ? 'No tokens yet.' : 'You have no API tokens.'}
        keyOf={(token) => token.id}
        columns={[
          { head: 'Name', cell: (token) => <code>{token.name ?? '–'}</code> },
          { head: 'Kind', cell: kindOf },
          { head: 'Use', cell: scopeOf },
          { head: 'Created by', cell: (token) => token.by ?? '–' },
          { head: 'Expires', cell: expiryOf },
          { head: 'ID', class: 'opt', cell: (token) => <code class="soft">{token.id}</code> },
          mayManage && {
            head: 'Actions',
            class: 'row-actions',
            cell: (token) => isUsable(token) && <RevokeButton token={token} />,
          },
        ]}
      />
    </>
  );
}

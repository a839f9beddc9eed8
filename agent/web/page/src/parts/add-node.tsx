// Creates a join token, and shows the node as it joins.
import { useState } from 'preact/hooks';
import { type Schema, mayChange, post, useSummaryPart } from '../api';
import { until } from '../lib/format';
import { Button, Command, FormDialog, InfoDialog, NodeLink, Select, openDialog } from '../ui';
import { useNextDialog, useWithSecret } from './people/credentials';
import { SignInAgain, useIsSignInOld } from './people/recent-sign-in';
import { Glyph, StateWord, nodeState } from './state';

const ROLES = [
  ['node', 'Full node'],
  ['worker', 'Worker'],
] as const;

const ROLE_HINTS = {
  node: 'A full node can vote and hold the ledger. Root on that machine controls the cell.',
  worker: 'A worker is trusted less. It gets only what its own tasks need, and never votes.',
};

function NewNodes() {
  const names = useSummaryPart((cell) => cell.map.name);
  const [known] = useState(names);
  const added = names.filter((name) => !known.includes(name));
  const states = useSummaryPart((cell) =>
    added.map((name) => cell.nodes.filter((node) => node.name === name).map(nodeState)[0]),
  );
  return (
    <div role="status">
      {added.length === 0 && (
        <p class="soft">
          <Glyph state="waiting" /> Waiting for the node. It also joins if you close this dialog.
        </p>
      )}
      {added.map((name, i) => (
        <p key={name}>
          <NodeLink name={name} /> has joined. {states[i] && <StateWord state={states[i]} />}
        </p>
      ))}
    </div>
  );
}

function JoinDialog({ token }: { token: Schema<'NewToken'> }) {
  return (
    <InfoDialog title="Join the machine to the cell">
      <p>
        First install covey. Copy the package of the cell's version to the machine, and run this there as
        root:
      </p>
      <Command text="apt install ./covey.deb" />
      <p>Then join the cell:</p>
      <Command text={token.command ?? token.token} label="the join command" />
      <p class="soft">
        Keep the command secret. It admits one machine, and expires in {until(token.expires)}. The machine
        must be able to reach the UDP port of the address in it.
      </p>
      <NewNodes />
    </InfoDialog>
  );
}

function AddNodeDialog() {
  const [role, setRole] = useState<keyof typeof ROLE_HINTS>('node');
  const isSignInOld = useIsSignInOld();
  const body = useWithSecret({ role });
  const showNext = useNextDialog();
  const create = async () => showNext(<JoinDialog token={await post('/v1/tokens', { body })} />);
  return (
    <FormDialog title="Add a node" submit="Create the join command" disabled={isSignInOld} onSubmit={create}>
      <Select label="Kind" hint={ROLE_HINTS[role]} options={ROLES} value={role} onChange={setRole} />
      {isSignInOld && <SignInAgain what="Adding a node" />}
    </FormDialog>
  );
}

export function AddNodeButton() {
  return mayChange() ? <Button onClick={() => openDialog(<AddNodeDialog />)}>Add a node</Button> : null;
}

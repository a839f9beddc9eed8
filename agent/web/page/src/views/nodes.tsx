// All nodes: the map, and a table of those that matter most.
import { useSummary } from '../api';
import { grouped, plural } from '../lib/format';
import { byName } from '../lib/names';
import { AddNodeButton } from '../parts/add-node';
import { MAX_LISTED_NODES, MapSection, NODE_STATES, countNodes } from '../parts/map';
import { CutNote, NodeTable } from '../parts/tables';
import { Title } from '../ui';

export default function NodesView() {
  const { map, nodes, voters, placer } = useSummary();
  const states = Object.entries(NODE_STATES)
    .filter(([letter]) => map.state.includes(letter))
    .map(([letter, state]) => `${grouped(countNodes(map.state, letter))} ${state}`);
  const lead = `${states.join(', ')}; ${plural(voters.length, 'voter')}; ${placer ?? 'no node'} is the placer`;
  return (
    <>
      <Title heading={plural(map.name.length, 'node')} lead={lead}>
        <AddNodeButton />
      </Title>
      <MapSection map={map} />
      <NodeTable nodes={nodes.length > MAX_LISTED_NODES ? nodes : byName(nodes)} />
      <CutNote shown={nodes.length} total={map.name.length} />
    </>
  );
}

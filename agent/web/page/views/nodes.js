// All nodes: the map, and a table of those that matter most.
import { summary } from '../data/store.js';
import { grouped, plural } from '../lib/format.js';
import { title } from '../parts/layout.js';
import { MAX_LISTED_NODES, NODE_STATES, countNodes, mapSection } from '../parts/map.js';
import { byName, cutNote, nodeTable } from '../parts/tables.js';

export function nodesView() {
  const { map, nodes, voters, placer } = summary();
  const states = Object.entries(NODE_STATES).filter(([letter]) => map.state.includes(letter))
    .map(([letter, state]) => `${grouped(countNodes(map.state, letter))} ${state}`);
  const lead = `${states.join(', ')}; ${plural(voters.length, 'voter')}; ${placer ?? 'no node'} is the placer`;
  return [
    title(plural(map.name.length, 'node'), lead),
    mapSection(map),
    nodeTable(nodes.length > MAX_LISTED_NODES ? nodes : byName(nodes)),
    cutNote(nodes.length, map.name.length),
  ];
}

// The cell as a map: a square for each node, a block for each rack, a row for each zone. All squares of one colour
// are one path, and the pointer finds its node by arithmetic, so the number of elements does not depend on the nodes.
import type { TargetedMouseEvent } from 'preact';
import { useState } from 'preact/hooks';
import type { Schema } from '../api';
import { link, navigate, useAddress } from '../lib/address';
import { grouped, percent, plural } from '../lib/format';
import { memo } from '../lib/observable';
import { Chips, classes } from '../ui';
import { Sized } from '../ui/sized';
import { showWhatIf } from './forecast';

/** Larger cells get the map instead of a list. */
export const MAX_LISTED_NODES = 12;
/** By the letters of the map's column `state`. */
export const NODE_STATES: Record<string, string> = { a: 'alive', d: 'draining', s: 'suspect', g: 'gone' };

const SHADES = ['s0', 's1', 's2', 's3', 's4', 's5'];
const GAP = 9;
const LABEL_HEIGHT = 18;
const CHARACTER_WIDTH = 5.6;
const MIN_PITCH = 7;
const MAX_PITCH = 16;
const NARROW_COLUMNS = 5;
const WIDE_COLUMNS = 10;
const MAX_ROWS = 10;

type NodeMap = Schema<'NodeMap'>;
type Measure = 'cpu' | 'memory';
type Shape = (x: number, y: number, side: number) => string;

const square: Shape = (x, y, side) => `M${x} ${y}h${side}v${side}h${-side}z`;
const cross: Shape = (x, y, side) =>
  `M${x + 2} ${y + 2}l${side - 4} ${side - 4}m0 ${4 - side}l${4 - side} ${side - 4}`;
const SIGNS = new Map<string, { tone: string; shape: Shape }>([
  ['g', { tone: 'bad', shape: square }],
  ['d', { tone: 'busy', shape: (x, y, side) => `M${x} ${y}h${side}v${side / 2}h${-side}z` }],
  ['s', { tone: 'wait', shape: (x, y, side) => `M${x} ${y + side}h${side}l${-side / 2} ${-side}z` }],
]);

export const countNodes = (states: string, letter: string) => states.split(letter).length - 1;

interface Point {
  x: number;
  y: number;
}

interface Block extends Schema<'Rack'>, Point {
  /** The index of its first node. */
  first: number;
  columns: number;
  rows: number;
}

interface Layout {
  blocks: Block[];
  headings: { zone: string; y: number }[];
  /** The distance from one square to the next. */
  pitch: number;
  height: number;
}

type Pointed = Point & { index: number };

function layOut(racks: Schema<'Rack'>[], width: number): Layout {
  const zones = Map.groupBy(racks, (rack) => rack.zone);
  const mostRacks = Math.max(...[...zones.values()].map((members) => members.length));
  const pitchFor = (columns: number) => Math.floor(((width + GAP) / mostRacks - GAP) / columns);
  // Wide racks make the map lower, if their squares stay large enough.
  const minColumns = pitchFor(WIDE_COLUMNS) > MIN_PITCH ? WIDE_COLUMNS : NARROW_COLUMNS;
  const pitch = Math.max(MIN_PITCH, Math.min(MAX_PITCH, pitchFor(minColumns)));
  const maxColumns = Math.floor(width / pitch) || 1;
  const layout: Layout = { blocks: [], headings: [], pitch, height: 0 };
  let first = 0;
  for (const [zone, members] of zones) {
    if (zone) layout.headings.push({ zone, y: layout.height + 12 });
    let next = { x: 0, y: layout.height + (zone ? LABEL_HEIGHT : 0) };
    for (const rack of members) {
      const columns = Math.min(Math.max(minColumns, Math.ceil(rack.nodes / MAX_ROWS)), maxColumns);
      const rows = Math.ceil(rack.nodes / columns);
      if (next.x + columns * pitch > width) next = { x: 0, y: layout.height };
      layout.blocks.push({ ...rack, ...next, first, columns, rows });
      layout.height = Math.max(layout.height, next.y + rows * pitch + LABEL_HEIGHT);
      next.x += columns * pitch + GAP;
      first += rack.nodes;
    }
    layout.height += GAP;
  }
  return layout;
}

function nodeAt({ blocks, pitch }: Layout, event: TargetedMouseEvent<SVGSVGElement>): Pointed | null {
  const { left, top } = event.currentTarget.getBoundingClientRect();
  for (const { x, y, columns, nodes, first } of blocks) {
    const column = Math.floor((event.clientX - left - x) / pitch);
    const row = Math.floor((event.clientY - top - y) / pitch);
    if (column < 0 || column >= columns || row < 0 || row * columns + column >= nodes) continue;
    return { index: first + row * columns + column, x: x + column * pitch, y: y + row * pitch };
  }
  return null;
}

function rackLabel({ rack, nodes, first, x, y, columns, rows }: Block, map: NodeMap, pitch: number) {
  const isGone = countNodes(map.state.slice(first, first + nodes), 'g') > nodes / 2;
  const room = Math.floor((columns * pitch + GAP) / CHARACTER_WIDTH);
  return (
    rack && (
      <text
        class={classes('rack', isGone && 'bad')}
        x={x}
        y={y + rows * pitch + 10}
        onClick={() => showWhatIf(`rack=${rack}`)}
      >
        {rack.length > room ? `…${rack.slice(2 - room)}` : rack}
      </text>
    )
  );
}

/** Not drawn again when only the pointer moves. */
const Squares = memo(({ map, measure, width }: { map: NodeMap; measure: Measure; width: number }) => {
  const { blocks, headings, pitch } = layOut(map.racks, width);
  const paths = new Map<string, string>();
  let crosses = '';
  for (const { x: left, y: top, columns, nodes, first } of blocks) {
    for (let i = 0; i < nodes; i++) {
      const x = left + (i % columns) * pitch;
      const y = top + Math.floor(i / columns) * pitch;
      const state = map.state[first + i];
      const shade = SHADES[Math.floor((map[measure][first + i] * SHADES.length) / 101)];
      const { tone, shape } = SIGNS.get(state) ?? { tone: shade, shape: square };
      paths.set(tone, (paths.get(tone) ?? '') + shape(x, y, pitch - 1));
      if (state === 'g') crosses += cross(x, y, pitch - 1);
    }
  }
  return (
    <>
      {headings.map(({ zone, y }) => (
        <text class="zone" y={y}>
          zone {zone}
        </text>
      ))}
      {blocks.map((block) => rackLabel(block, map, pitch))}
      {[...paths].map(([tone, path]) => (
        <path key={tone} class={tone} d={path} />
      ))}
      <path class="cut" d={crosses} />
    </>
  );
});

function Legend({ map }: { map: NodeMap }) {
  const signs = [...SIGNS].filter(([letter]) => map.state.includes(letter));
  return (
    <>
      <span class="scale faint">
        0
        <svg width={14 * SHADES.length} height="10" aria-hidden="true">
          {SHADES.map((shade, i) => (
            <rect class={shade} x={14 * i} width="14" height="10" />
          ))}
        </svg>
        {percent(1, 1)} of the node
      </span>
      {signs.map(([letter, { tone, shape }]) => (
        <span key={letter} class="soft">
          <svg class="swatch" width="10" height="10" aria-hidden="true">
            <path class={tone} d={shape(0, 0, 10)} />
          </svg>
          {grouped(countNodes(map.state, letter))} {NODE_STATES[letter]}
        </span>
      ))}
    </>
  );
}

function describe({ name, state, cpu, memory, tasks }: NodeMap, i: number): string {
  const usage = `CPU ${percent(cpu[i], 100)}, memory ${percent(memory[i], 100)}`;
  return `${name[i]} ${NODE_STATES[state[i]]}, ${usage}, ${plural(tasks[i], 'task')}`;
}

/** The map of a cell that is too large for a list. With the keyboard, search leads to its nodes and racks. */
export function MapSection({ map }: { map: NodeMap }) {
  const measure = useAddress().query.map === 'memory' ? 'memory' : 'cpu';
  const [pointed, setPointed] = useState<Pointed | null>(null);
  if (map.name.length <= MAX_LISTED_NODES) return null;
  const hint = map.racks.some(({ rack }) => rack) && 'click a rack’s name: what if it failed?';

  function draw(width: number) {
    const layout = layOut(map.racks, width);
    const open = (node: Pointed | null) => node && navigate(link.node(map.name[node.index]));
    return (
      <svg
        width={width}
        height={layout.height}
        role="img"
        aria-label={`${plural(map.name.length, 'node')}, ${countNodes(map.state, 'g')} gone`}
        onPointerMove={(event) => setPointed(nodeAt(layout, event))}
        onPointerLeave={() => setPointed(null)}
        onClick={(event) => open(nodeAt(layout, event))}
      >
        <Squares map={map} measure={measure} width={width} />
        {pointed && <path class="cursor" d={square(pointed.x - 1, pointed.y - 1, layout.pitch + 1)} />}
      </svg>
    );
  }

  return (
    <section>
      <figure class="map">
        <figcaption>
          <Chips
            parameter="map"
            chosen={measure}
            choices={[
              ['cpu', 'CPU'],
              ['memory', 'memory'],
            ]}
          />
          <Legend map={map} />
          <span class="mapread soft">{pointed ? describe(map, pointed.index) : hint}</span>
        </figcaption>
        <Sized>{draw}</Sized>
      </figure>
    </section>
  );
}

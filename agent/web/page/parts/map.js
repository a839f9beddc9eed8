// The cell as a map: a square for each node, a block for each rack, a row for each zone. All squares of one colour are
// one path, and the pointer finds its node by arithmetic, so the number of elements does not depend on the nodes.
import { grouped, percent, plural } from '../lib/format.js';
import { html, on } from '../lib/html.js';
import { afterRender, sized } from '../lib/render.js';
import { link, route } from '../lib/route.js';
import { chips } from './layout.js';

/** Larger cells get the map instead of a list. */
export const MAX_LISTED_NODES = 12;
/** By the letters of the map's column `state`. */
export const NODE_STATES = { a: 'alive', d: 'draining', s: 'suspect', g: 'gone' };

const SHADES = [0, 1, 2, 3, 4, 5];
const GAP = 9;
const LABEL_HEIGHT = 18;
const CHARACTER_WIDTH = 5.6;
const [MIN_PITCH, MAX_PITCH] = [7, 16];
const [NARROW_COLUMNS, WIDE_COLUMNS, MAX_ROWS] = [5, 10, 10];

const square = (x, y, side) => `M${x} ${y}h${side}v${side}h${-side}z`;
const cross = (x, y, side) => `M${x + 2} ${y + 2}l${side - 4} ${side - 4}m0 ${4 - side}l${4 - side} ${side - 4}`;
const SIGNS = {
  g: { tone: 'bad', shape: square },
  d: { tone: 'busy', shape: (x, y, side) => `M${x} ${y}h${side}v${side / 2}h${-side}z` },
  s: { tone: 'wait', shape: (x, y, side) => `M${x} ${y + side}h${side}l${-side / 2} ${-side}z` },
};

/** The last drawn map with its layout, and the node under the pointer. */
let drawn = null;
let pointed = null;

export const countNodes = (states, letter) => states.split(letter).length - 1;

/** Gives each rack a position, a number of columns and rows, and the index of its first node. */
function layOut(racks, width) {
  const zones = Map.groupBy(racks, rack => rack.zone);
  const mostRacks = Math.max(...[...zones.values()].map(members => members.length));
  const pitchFor = columns => Math.floor(((width + GAP) / mostRacks - GAP) / columns);
  // Wide racks make the map lower, if their squares stay large enough.
  const minColumns = pitchFor(WIDE_COLUMNS) > MIN_PITCH ? WIDE_COLUMNS : NARROW_COLUMNS;
  const pitch = Math.max(MIN_PITCH, Math.min(MAX_PITCH, pitchFor(minColumns)));
  const [blocks, headings] = [[], []];
  let [first, height] = [0, 0];
  for (const [zone, members] of zones) {
    if (zone) headings.push(html`<text class="zone" y="${height + 12}">zone ${zone}</text>`);
    let [x, y] = [0, height + (zone ? LABEL_HEIGHT : 0)];
    for (const { rack, nodes } of members) {
      const columns = Math.min(Math.max(minColumns, Math.ceil(nodes / MAX_ROWS)), Math.floor(width / pitch) || 1);
      const rows = Math.ceil(nodes / columns);
      if (x + columns * pitch > width) [x, y] = [0, height];
      blocks.push({ rack, nodes, first, x, y, columns, rows });
      height = Math.max(height, y + rows * pitch + LABEL_HEIGHT);
      x += columns * pitch + GAP;
      first += nodes;
    }
    height += GAP;
  }
  return { blocks, headings, pitch, height };
}

function rackLabel({ rack, nodes, first, x, y, columns, rows }) {
  const isGone = countNodes(drawn.map.state.slice(first, first + nodes), 'g') > nodes / 2;
  const room = Math.floor((columns * drawn.pitch + GAP) / CHARACTER_WIDTH);
  return rack && html`<text class="rack ${isGone && 'bad'}" x="${x}" y="${y + rows * drawn.pitch + 10}"
    data-whatif="rack=${rack}">${rack.length > room ? `…${rack.slice(2 - room)}` : rack}</text>`;
}

function paint(map, shares, width) {
  drawn = { map, ...layOut(map.racks, width) };
  const { blocks, headings, pitch, height } = drawn;
  const paths = {};
  let crosses = '';
  // This loop runs for each node before the browser has optimized it, so it only joins prepared texts.
  const [tones, outline] = [SHADES.map(shade => `s${shade}`), square(0, 0, pitch - 1).slice('M0 0'.length)];
  for (const { x: left, y: top, columns, nodes, first } of blocks) {
    for (let i = 0; i < nodes; i++) {
      const x = left + (i % columns) * pitch;
      const y = top + Math.floor(i / columns) * pitch;
      const sign = SIGNS[map.state[first + i]];
      const tone = sign?.tone ?? tones[Math.floor((shares[first + i] * SHADES.length) / 101)];
      paths[tone] = (paths[tone] ?? '') + (sign ? sign.shape(x, y, pitch - 1) : `M${x} ${y}${outline}`);
      if (sign === SIGNS.g) crosses += cross(x, y, pitch - 1);
    }
  }
  return html`<svg width="${width}" height="${height}" role="img"
    aria-label="${plural(map.name.length, 'node')}, ${countNodes(map.state, 'g')} gone">
    ${headings}${blocks.map(rackLabel)}
    ${Object.keys(paths).sort().map(tone => html`<path class="${tone}" d="${paths[tone]}"/>`)}
    <path class="cut" d="${crosses}"/><path class="cursor"/></svg>`;
}

function legend(map) {
  const signs = Object.entries(SIGNS).filter(([letter]) => map.state.includes(letter));
  return html`<span class="scale faint">0<svg width="${14 * SHADES.length}" height="10" aria-hidden="true">
      ${SHADES.map(i => html`<rect class="s${i}" x="${14 * i}" width="14" height="10"/>`)}</svg>${percent(1, 1)}</span>
    ${signs.map(([letter, { tone, shape }]) => html`<span class="soft">
      <svg class="swatch" width="10" height="10" aria-hidden="true"><path class="${tone}" d="${shape(0, 0, 10)}"/>
      </svg>${grouped(countNodes(map.state, letter))} ${NODE_STATES[letter]}</span>`)}`;
}

export function mapSection(map) {
  const shown = route().query.map === 'memory' ? 'memory' : 'cpu';
  return map.name.length > MAX_LISTED_NODES && html`<section data-key="map"><figure class="map">
    <figcaption>${chips('map', shown, [['cpu', 'CPU'], ['memory', 'memory']])}${legend(map)}
      <span class="mapread soft"></span></figcaption>
    ${sized('map', width => paint(map, map[shown], width))}</figure></section>`;
}

function nodeAt(area, event) {
  const { left, top } = area.getBoundingClientRect();
  for (const { x, y, columns, nodes, first } of drawn.blocks) {
    const column = Math.floor((event.clientX - left - x) / drawn.pitch);
    const row = Math.floor((event.clientY - top - y) / drawn.pitch);
    if (column < 0 || column >= columns || row < 0 || row * columns + column >= nodes) continue;
    return { i: first + row * columns + column, x: x + column * drawn.pitch, y: y + row * drawn.pitch };
  }
  return null;
}

function describe({ name, state, cpu, memory, tasks }, i) {
  return `${name[i]} ${NODE_STATES[state[i]]}, CPU ${percent(cpu[i], 100)}, memory ${percent(memory[i], 100)}, `
    + plural(tasks[i], 'task');
}

function showPointed() {
  const cursor = document.querySelector('.map .cursor');
  if (!cursor) return;
  const hint = drawn.blocks.some(block => block.rack) ? 'click a rack’s name: what if it failed?' : '';
  cursor.setAttribute('d', pointed ? square(pointed.x - 1, pointed.y - 1, drawn.pitch + 1) : '');
  document.querySelector('.mapread').textContent = pointed ? describe(drawn.map, pointed.i) : hint;
}

for (const type of ['pointermove', 'pointerleave']) {
  on(type, '.map .sized', (area, event) => {
    pointed = nodeAt(area, event);
    showPointed();
  });
}
on('click', '.map .sized', (area, event) => {
  const node = nodeAt(area, event);
  pointed = null;
  if (node) location.hash = link.node(drawn.map.name[node.i]);
});
afterRender(showPointed);

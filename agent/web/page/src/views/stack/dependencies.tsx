// How the services of a stack depend on each other, as a diagram and as text.
import { useMemo } from 'preact/hooks';
import { sum } from '../../lib/format';
import { Glyph, jobLook } from '../../parts/state';
import { Section } from '../../ui';
import { type Layout, type Slot, layOut } from './layers';
import { type Service, type Stack, serviceName } from './stack';

const BOX_HEIGHT = 28;
const ROW_HEIGHT = 40;
const GAP = 38;
const LETTER_WIDTH = 7.3;
/** The room in a box for the glyph and the margins. */
const PADDING = 38;
const MAX_LETTERS = 16;

const CONDITIONS: Partial<Record<string, string>> = {
  started: 'has started',
  ready: 'is ready',
  succeeded: 'has succeeded',
};

const shortened = (name: string) => (name.length > MAX_LETTERS ? `${name.slice(0, MAX_LETTERS - 1)}…` : name);

/** What a service waits for, such as "db is ready and migrate has succeeded". */
export function conditionsOf(stack: string, { depends_on }: Service): string {
  const parts = Object.entries(depends_on).map(
    ([job, condition]) => `${serviceName(stack, job)} ${CONDITIONS[condition] ?? condition}`,
  );
  return new Intl.ListFormat('en-GB').format(parts);
}

function Diagram({ stack, layout: { columns, lines } }: { stack: Stack; layout: Layout }) {
  const labelOf = (name = '') => shortened(serviceName(stack.name, name));
  const widths = columns.map(
    (column) =>
      PADDING + Math.ceil(LETTER_WIDTH * Math.max(...column.map(({ name }) => labelOf(name).length))),
  );
  const width = sum(widths) + GAP * (columns.length - 1) + 2;
  const height = ROW_HEIGHT * Math.max(...columns.map((column) => column.length));
  const left = ({ column }: Slot) => 1 + sum(widths.slice(0, column)) + GAP * column;
  const right = (slot: Slot) => left(slot) + widths[slot.column];
  const middle = ({ row }: Slot) => height / 2 + row * ROW_HEIGHT;

  function pathOf(line: Slot[]): string {
    const curves = line.slice(1).map((slot, i) => {
      const x = right(line[i]);
      const bend = x + GAP / 2 - 3;
      return `H${x}C${bend} ${middle(line[i])} ${bend} ${middle(slot)} ${left(slot) - 6} ${middle(slot)}`;
    });
    return `M${right(line[0])} ${middle(line[0])}${curves.join('')}h4m-4-3.5 4 3.5-4 3.5`;
  }

  function box(slot: Slot) {
    if (!slot.name) return null;
    const service = stack.services.find(({ name }) => name === slot.name);
    return (
      <g key={slot.name} transform={`translate(${left(slot)} ${middle(slot) - BOX_HEIGHT / 2})`}>
        <title>{slot.name}</title>
        <rect class="box" width={widths[slot.column]} height={BOX_HEIGHT} rx="6" />
        <svg x="9" y="8" width="12" height="12">
          <Glyph state={service ? jobLook(service) : 'info'} />
        </svg>
        <text x="28" y="18">
          {labelOf(slot.name)}
        </text>
      </g>
    );
  }

  return (
    <div
      class="diagram"
      role="img"
      aria-label="A diagram of the dependencies. Its text follows."
      tabIndex={0}
    >
      <svg width={width} height={height} aria-hidden="true">
        <path class="arrows" d={lines.map(pathOf).join('')} />
        {columns.flat().map(box)}
      </svg>
    </div>
  );
}

export function Dependencies({ stack }: { stack: Stack }) {
  const dependents = stack.services.filter(({ depends_on }) => Object.keys(depends_on).length > 0);
  const needs = dependents.map(({ name, depends_on }) => [name, Object.keys(depends_on)] as const);
  const layout = useMemo(() => layOut(new Map(needs)), [JSON.stringify(needs)]);
  if (layout.lines.length === 0) return null;
  return (
    <Section heading="Dependencies" beside={<span class="more">arrows point to what starts first</span>}>
      <Diagram stack={stack} layout={layout} />
      <details>
        <summary>As text</summary>
        <ul class="soft">
          {dependents.map((service) => (
            <li key={service.name}>
              <code>{service.service}</code> waits until {conditionsOf(stack.name, service)}.
            </li>
          ))}
        </ul>
      </details>
    </Section>
  );
}

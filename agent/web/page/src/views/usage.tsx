// Where CPU and memory go, the bands over time, and who asks for more than they use.
import '../css/observe.css';
import type { ComponentChildren } from 'preact';
import { ActionButton, changes } from '../actions';
import { type Schema, usePolled, useSummary } from '../api';
import { type ViewProps, link } from '../lib/address';
import {
  CPU,
  MEMORY,
  RESOURCES,
  type Resource,
  amount,
  capital,
  percent,
  shortAmount,
  sum,
} from '../lib/format';
import { nameOf } from '../lib/names';
import { RangeChips, UsageGraphs, type Range, useRange, useSeries } from '../parts/graph';
import { Meter } from '../parts/state';
import { CutNote } from '../parts/tables';
import { Chips, Command, NameLink, NodeLink, Note, Placeholder, Section, Title, useSteady } from '../ui';

const MAX_ROWS = 50;
const ADVICE_INTERVAL_MS = 120_000;
const BANDS = ['monitoring', 'production', 'batch', 'free'] as const;
const GROUPINGS = ['job', 'owner', 'band', 'node'] as const;

type Cell = Schema<'CellSummary'>;
type Advice = Schema<'JobAdvice'>;
type Item = Schema<'Usage'>['items'][number];

/** The capacity of the cell as one bar. */
function CapacityBar({ resource, cell }: { resource: Resource; cell: Cell }) {
  const capacity = cell.capacity[resource.key];
  let end = 0;
  const parts = [
    { tone: 'used', text: 'in use', upTo: cell.usage },
    { tone: 'reserved', text: 'reserved, idle now', upTo: cell.reservation },
    { tone: 'lent', text: 'reclaimed from requests', upTo: cell.limit },
    { tone: 'track', text: 'not asked for', upTo: cell.capacity },
  ].map(({ tone, text, upTo }) => {
    const start = end;
    end = Math.max(start, Math.min(capacity, upTo[resource.key]));
    return { tone, text, start, size: end - start };
  });
  const share = (value: number) => `${((100 * value) / (capacity || 1)).toFixed(2)}%`;
  return (
    <div>
      <div class="capline">
        <h2>{resource.title}</h2>
        <span class="faint">shares of the cell’s {amount(resource, capacity)}</span>
      </div>
      <svg class="big" aria-hidden="true">
        {parts.map(({ tone, start, size }) => (
          <rect class={tone} x={share(start)} width={share(size)} height="100%" />
        ))}
      </svg>
      <ul class="legend">
        {parts.map(({ tone, text, size }) => (
          <li key={tone}>
            <svg class="swatch" width="10" height="10" aria-hidden="true">
              <rect class={tone} width="10" height="10" />
            </svg>
            <b>{amount(resource, size, capacity)}</b> <span class="soft">{text}</span>
          </li>
        ))}
      </ul>
    </div>
  );
}

/** A band without jobs is left out, unless it had some in the shown time. */
function BandGraphs({ band, range, hasJobs }: { band: Schema<'Band'>; range: Range; hasJobs: boolean }) {
  const [{ data }] = useSeries({ band }, range);
  if (!hasJobs && !data?.memory_bytes.limit.some(Boolean)) return null;
  return (
    <div>
      <h3 class="tag">{band}</h3>
      <UsageGraphs band={band} range={range} height={84} />
    </div>
  );
}

function BandSection({ counts }: { counts: Schema<'JobCounts'>['bands'] }) {
  const range = useRange({});
  return (
    <Section heading="Bands" beside={<RangeChips range={range} />}>
      <div class="bands">
        {BANDS.map((band) => (
          <BandGraphs key={band} band={band} range={range} hasJobs={counts[band] > 0} />
        ))}
      </div>
    </Section>
  );
}

const newLimits = (advice: Advice) =>
  RESOURCES.filter(({ name }) => advice[name].set).map(({ name }) => ({
    key: `task.${name}`,
    value: advice[name].set,
  }));

function advised(resource: Resource, advice: Advice, tasks: number): ComponentChildren {
  const limit = advice[resource.name];
  if (limit.automatic) return <span class="faint">automatic</span>;
  if (advice.advice === 'not_enough_history') return null;
  if (!limit.set) return <span class="faint">as it is</span>;
  return <b>{shortAmount(resource, limit.advised * tasks)}</b>;
}

function ApplyButton({ advice }: { advice: Advice }) {
  if (advice.advice === 'not_enough_history') return <span class="faint opt">too little history</span>;
  const limits = newLimits(advice);
  if (limits.length === 0) return null;
  const text = 'change the job file too, or the next `covey run` restores its limits';
  return (
    <ActionButton
      label="Apply"
      change={changes.set({ owner: advice.owner, name: advice.job }, limits)}
      suggestion={{ text }}
    />
  );
}

function keyOf(item: Item): string {
  if ('job' in item) return nameOf(item);
  if ('owner' in item) return item.owner;
  return 'band' in item ? item.band : (item.node ?? '');
}

function nameCell(item: Item): ComponentChildren {
  if ('job' in item) return <NameLink of={item} />;
  if ('owner' in item) return <code>{item.owner}</code>;
  if ('band' in item) return <a href={link.page('jobs', { show: item.band })}>{item.band}</a>;
  return <NodeLink name={item.node} />;
}

function WasteTable({ usage, allAdvice }: { usage: Schema<'Usage'>; allAdvice: Advice[] }) {
  const { by, items, capacity } = usage;
  const waste = (item: Item) =>
    sum(RESOURCES, ({ key }) => (item.request[key] - (item.usage[key] ?? 0)) / capacity[key]);
  const shown = useSteady<Item>(items.toSorted((a, b) => waste(b) - waste(a)).slice(0, MAX_ROWS), keyOf);
  const largest = ({ key }: Resource) => Math.max(0, ...shown.map((item) => item.request[key] ?? 0));
  const adviceOf = new Map(allAdvice.map((advice) => [nameOf(advice), advice]));
  const hasAdvice = by === 'job';
  if (items.length === 0) return <Note>No task runs.</Note>;

  function cells(item: Item, resource: Resource, advice?: Advice) {
    const { key } = resource;
    return (
      <>
        <td class="wide opt">
          <Meter
            used={item.usage[key] ?? 0}
            reserved={item.reservation[key]}
            requested={item.request[key]}
            whole={largest(resource)}
          />
        </td>
        <td class="num">{shortAmount(resource, item.usage[key])}</td>
        <td class="num soft">{shortAmount(resource, item.request[key])}</td>
        {hasAdvice && <td class="num fit opt">{advice && advised(resource, advice, item.tasks)}</td>}
      </>
    );
  }

  function row(item: Item) {
    const advice = hasAdvice ? adviceOf.get(keyOf(item)) : undefined;
    return (
      <tr key={keyOf(item)} data-row>
        <td class="name">{nameCell(item)}</td>
        {RESOURCES.map((resource) => cells(item, resource, advice))}
        {hasAdvice && <td class="num">{advice && <ApplyButton advice={advice} />}</td>}
      </tr>
    );
  }

  return (
    <>
      <table class="usage">
        <thead>
          <tr>
            <th>{capital(by)}</th>
            {RESOURCES.map((resource) => (
              <>
                <th class="wide opt">share of {amount(resource, largest(resource))}</th>
                <th class="num">{resource.title}</th>
                <th class="num">request</th>
                {hasAdvice && <th class="num opt">recommended</th>}
              </>
            ))}
            {hasAdvice && (
              <th>
                <span class="unseen">Advice</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>{shown.map(row)}</tbody>
      </table>
      <p class="soft note opt">
        A full bar is the largest request in this table. Its colours are those of the cell’s bars.
      </p>
      <CutNote shown={shown.length} total={items.length} />
    </>
  );
}

function Head({ cell, advice }: { cell: Cell; advice: Advice[] }) {
  const used = ({ key }: Resource) => percent(cell.usage[key], cell.limit[key]);
  const changes = advice.filter((item) => newLimits(item).length > 0);
  const saved = (resource: Resource) =>
    amount(
      resource,
      sum(changes, (item) => Math.max(0, item.saved[resource.key])),
    );
  const heading =
    cell.limit.memory_bytes > 0
      ? `Tasks use ${used(CPU)} of the CPU and ${used(MEMORY)} of the memory that they ask for`
      : 'No task runs';
  if (changes.length === 0)
    return <Title heading={heading} lead="No other limits are advised. Advice needs an hour of history." />;
  return (
    <Title
      heading={heading}
      lead={
        <>
          Limits that fit would free {saved(CPU)} and {saved(MEMORY)}.
        </>
      }
    >
      <Command text="covey report advise --apply" />
    </Title>
  );
}

export default function UsageView({ query }: ViewProps) {
  const cell = useSummary();
  const by = GROUPINGS.find((name) => name === query.by) ?? 'job';
  const { data, error } = usePolled('/v1/usage', { query: { by }, intervalMs: 5 * cell.refresh_ms });
  const advice = usePolled('/v1/advice', { intervalMs: ADVICE_INTERVAL_MS }).data?.items ?? [];
  const chips = (
    <span class="more">
      <Chips parameter="by" chosen={by} choices={GROUPINGS.map((name) => [name, name])} />
    </span>
  );
  return (
    <>
      <Head cell={cell} advice={advice} />
      <div class="explains">
        {RESOURCES.map((resource) => (
          <CapacityBar key={resource.key} resource={resource} cell={cell} />
        ))}
      </div>
      <BandSection counts={cell.job_counts.bands} />
      <Section heading="Who asks for more than they use" beside={chips}>
        {data ? <WasteTable usage={data} allAdvice={advice} /> : <Placeholder error={error} />}
      </Section>
    </>
  );
}

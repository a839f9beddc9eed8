// The series that a node keeps of a task, the requests for a job's routes, and the alerts that fire.
import { type Schema, mayRead, usePolled } from '../api';
import { link } from '../lib/address';
import { ago, duration, grouped, plural, printable, sentence, someNodes } from '../lib/format';
import { covey, nameOf } from '../lib/names';
import { type Column, Command, Note, Section, Table, classes } from '../ui';
import { Glyph } from './state';

const WIDTH = 120;
const HEIGHT = 24;
const MAX_ALERTS = 8;

type Job = Pick<Schema<'JobOverview'>, 'owner' | 'name'>;

function number(value: number | null | undefined): string {
  if (value == null) return '–';
  return value >= 1000 && value < 1e12 ? grouped(value) : String(Number(value.toPrecision(4)));
}

/** A gap is a reading without a value. */
function Sparkline({ points, times }: { points: (number | null)[]; times: number[] }) {
  const known = points.filter((point) => point !== null);
  if (known.length === 0) return null;
  const low = Math.min(0, ...known);
  const high = Math.max(0, ...known);
  const end = times[times.length - 1];
  const x = (i: number) => (WIDTH - 2 - ((WIDTH - 4) * (end - times[i])) / (end - times[0] || 1)).toFixed(1);
  const y = (value: number) => (HEIGHT - 2 - ((HEIGHT - 4) * (value - low)) / (high - low || 1)).toFixed(1);
  const step = (point: number | null, i: number) =>
    point === null ? '' : `${points[i - 1] == null ? 'M' : 'L'}${x(i)} ${y(point)}h0`;
  return (
    <svg class="spark" width={WIDTH} height={HEIGHT} role="img">
      <title>{`From ${number(Math.min(...known))} to ${number(Math.max(...known))}`}</title>
      <path class="line used" d={points.map(step).join('')} />
    </svg>
  );
}

/** The metrics of a task, if it runs and has any. */
export function MetricSection({ task, heading = 'Metrics' }: { task: Schema<'Task'>; heading?: string }) {
  const { owner, job, index, state } = task;
  const { data } = usePolled(
    '/v1/jobs/{owner}/{name}/tasks/{index}/metrics',
    state === 'running' && mayRead(owner) ? { path: { owner, name: job, index } } : null,
  );
  if (!data?.enabled) return null;
  const times = data.times_ms;
  const extent = times.length > 1 && (
    <span class="more faint">
      {grouped(data.items.length)} of {grouped(data.series)} series,{' '}
      {duration(times[times.length - 1] - times[0])}
    </span>
  );
  return (
    <Section heading={heading} beside={extent}>
      {data.error && <Note>{sentence(printable(data.error))}</Note>}
      <table>
        <tbody>
          {data.items.map(({ name, counter, points }) => (
            <tr key={name}>
              <td class="series mono">{printable(name)}</td>
              <td>
                <Sparkline points={points} times={times} />
              </td>
              <td class="num">
                {number(points.at(-1))}
                {counter && '/s'}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </Section>
  );
}

const latency = (us: number | null) => (us === null ? '–' : `${number(us / 1000)} ms`);

const ROUTE_COLUMNS: Column<Schema<'RouteTraffic'>>[] = [
  { head: 'Route', cell: ({ route }) => <span class="mono">{printable(route)}</span> },
  { head: 'Requests', cell: ({ requests }) => grouped(requests) },
  {
    head: 'Errors',
    cell: ({ errors }) => <span class={classes(errors > 0 && 'bad')}>{grouped(errors)}</span>,
  },
  { head: 'Median', cell: (route) => latency(route.p50_us) },
  { head: '99th percentile', cell: (route) => latency(route.p99_us) },
];

export function TrafficSection({ job }: { job: Job & Pick<Schema<'JobOverview'>, 'urls'> }) {
  const { owner, name, urls } = job;
  const { data } = usePolled(
    '/v1/jobs/{owner}/{name}/traffic',
    mayRead(owner) && urls.length > 0 ? { path: { owner, name } } : null,
  );
  if (!data?.items.length) return null;
  return (
    <Section heading="Requests in the last 5 minutes">
      {data.missing.length > 0 && (
        <Note>No response from {someNodes(data.missing)}. These numbers may be too low.</Note>
      )}
      <Table rows={data.items} keyOf={({ route }) => route} columns={ROUTE_COLUMNS} />
      <div class="fix">
        <Command text={covey('logs', '--access', nameOf(job))} />
      </div>
    </Section>
  );
}

function AlertRow({ alert }: { alert: Schema<'AlertItem'> }) {
  const { owner, job, node } = alert;
  const nodeAddress = node ? link.node(node) : link.page('nodes');
  return (
    <li data-row>
      <Glyph state={alert.severity === 'critical' ? 'broken' : 'unhealthy'} />
      <a class="mono" href={job ? link.job({ owner, job }) : nodeAddress}>
        {job ? nameOf({ owner, job }) : alert.subject}
      </a>
      <div class="cause">
        <b>{alert.rule}</b> {sentence(printable(alert.cause))}
      </div>
      <div class="fixes" />
      <span class="faint">{ago(alert.since)}</span>
    </li>
  );
}

/** The alerts of the cell, or of one job. */
export function AlertSection({ job }: { job?: Job }) {
  const { data } = usePolled('/v1/alerts');
  const firing = (data?.items ?? [])
    .filter((alert) => alert.status === 'firing')
    .filter((alert) => !job || (alert.owner === job.owner && alert.job === job.name));
  if (firing.length === 0) return null;
  return (
    <Section heading="Alerts">
      <ol class="problems">
        {firing.slice(0, MAX_ALERTS).map((alert) => (
          <AlertRow key={alert.id} alert={alert} />
        ))}
      </ol>
      {firing.length > MAX_ALERTS && <Note>and {plural(firing.length - MAX_ALERTS, 'more alert')}</Note>}
    </Section>
  );
}

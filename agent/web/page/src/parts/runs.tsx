// The runs of a task, from its events: when, where, and how each ended.
import type { Schema } from '../api';
import { useNow } from '../lib/clock';
import { isFailure } from '../lib/events';
import { at, dayAndTime, duration, plural } from '../lib/format';
import { NodeLink, Section } from '../ui';
import { Glyph, toneOf } from './state';

const MAX_LISTED = 6;
const MAX_DRAWN = 100;
const WIDTH = 1000;

interface Run {
  copy: string;
  node: string;
  from: number;
  /** Absent if the end was not recorded, for example after a loss of power. */
  to?: number;
  state: string;
  text: string;
}

interface RunsProps {
  /** Oldest first. */
  events: Schema<'EventRecord'>[];
  task?: Schema<'Task'>;
}

function runsOf({ events, task }: RunsProps, now: number): Run[] {
  const runs: Run[] = [];
  for (const event of events) {
    const time = Date.parse(event.time);
    const copy = `${event.node} ${JSON.stringify(event.generation)}`;
    if (event.kind === 'started')
      runs.push({ copy, node: event.node, from: time, state: 'unknown', text: 'its end was not recorded' });
    const run = event.kind === 'exited' && runs.findLast((other) => other.copy === copy);
    if (run && !run.to)
      Object.assign(run, { to: time, state: isFailure(event) ? 'failed' : 'stopped', text: event.text });
  }
  const present = task?.pid && task.state !== 'lost' && runs.findLast((run) => run.node === task.node);
  if (present && !present.to)
    Object.assign(present, { to: Math.max(now, present.from), state: 'running', text: 'runs' });
  return runs;
}

/** A bar for each run. The colour of its end shows how it ended. */
function Ribbon({ runs, now }: { runs: Run[]; now: number }) {
  const x = (time: number) =>
    Math.round(((WIDTH - 3) * (time - runs[0].from)) / Math.max(1, now - runs[0].from));
  return (
    <svg
      class="life"
      viewBox={`0 0 ${WIDTH} 1`}
      preserveAspectRatio="none"
      role="img"
      aria-label={plural(runs.length, 'run')}
    >
      {runs.map((run, i) => {
        const width = Math.max(3, x(run.to ?? runs[i + 1]?.from ?? now) - x(run.from) - 2);
        const end = run.state === 'running' ? width : Math.min(width, 5);
        return (
          <g key={i}>
            <title>{`${dayAndTime(run.from)} on ${run.node}: ${run.text}`}</title>
            <rect class="run done" x={x(run.from)} width={width} height="1" />
            <rect class={`run ${toneOf(run.state)}`} x={x(run.from) + width - end} width={end} height="1" />
          </g>
        );
      })}
    </svg>
  );
}

export function RunSection(props: RunsProps) {
  const now = useNow();
  const runs = runsOf(props, now);
  if (runs.length === 0) return null;
  return (
    <Section heading="Runs" beside={<span class="faint">{runs.length}</span>}>
      <Ribbon runs={runs.slice(-MAX_DRAWN)} now={now} />
      <table>
        <tbody>
          {runs
            .slice(-MAX_LISTED)
            .reverse()
            .map((run) => (
              <tr key={`${run.copy} ${run.from}`}>
                <td class="when">{at(run.from)}</td>
                <td>
                  <Glyph state={run.state} />
                  {run.text}
                </td>
                <td class="num soft">{run.to && duration(run.to - run.from)}</td>
                <td class="num">
                  <NodeLink name={run.node} />
                </td>
              </tr>
            ))}
        </tbody>
      </table>
    </Section>
  );
}

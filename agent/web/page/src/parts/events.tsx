// Events as a table, and as a short list.
import { link } from '../lib/address';
import {
  type EventLine,
  type History,
  type Subject,
  fullName,
  important,
  keyOf,
  merged,
  nodeOf,
  stateOf,
  useEvents,
} from '../lib/events';
import { ago, at, dayAndTime, plural, printable } from '../lib/format';
import { ErrorText, NameLink, NodeLink, Note, Section } from '../ui';
import { Glyph } from './state';

const MAX_LATEST = 10;

const repeats = ({ times = 1, subjects = 1 }: EventLine) => times > subjects;
const latest = ({ items }: History) => merged(important(items)).slice(0, MAX_LATEST);

function SubjectLink({ event }: { event: EventLine }) {
  const { owner, job, index, subjects } = event;
  if (subjects) return <>{plural(subjects, job ? 'job' : 'node')}</>;
  return owner && job ? <NameLink of={{ owner, job, index }} /> : <NodeLink name={nodeOf(event)} />;
}

/** The text, which need not repeat the name before it. */
function textOf(event: EventLine): string {
  const name = `${nodeOf(event)} `;
  return printable(!event.job && event.text.startsWith(name) ? event.text.slice(name.length) : event.text);
}

function NoEvents({ history: { error, isLoading } }: { history: History }) {
  // A stream without events sends nothing, so it cannot be told from a slow one.
  return (
    <Note>
      {error ? <ErrorText error={error} /> : <span class={isLoading ? 'late' : ''}>No events.</span>}
    </Note>
  );
}

export function EventTable({ lines, history }: { lines: EventLine[]; history: History }) {
  if (lines.length === 0) return <NoEvents history={history} />;
  return (
    <table class="events">
      <tbody>
        {lines.map((event) => (
          <tr key={keyOf(event)} data-row>
            <td class="when">{at(event.time)}</td>
            <td class="name">
              <Glyph state={stateOf(event) ?? 'info'} />
              <SubjectLink event={event} />
            </td>
            <td class="soft said">
              {textOf(event)}{' '}
              {repeats(event) && event.since && (
                <span class="faint">
                  ×{event.times} since {dayAndTime(event.since)}
                </span>
              )}
            </td>
            <td class="num opt">
              <NodeLink name={event.node} />
            </td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** The latest events that matter. */
export function Events(subject: Subject) {
  const history = useEvents(subject);
  return <EventTable lines={latest(history)} history={history} />;
}

/** `Events` with a heading, and with a link to all events of the subject. */
export function EventSection(subject: Subject) {
  const { owner, job, jobs, index, node } = subject;
  const query = { job: job && fullName(owner, job), index, about: node, show: 'all' };
  const more = (
    <a class="more" href={link.page('events', query)}>
      every step
    </a>
  );
  return (
    <Section heading="Events" beside={!jobs && more}>
      <Events {...subject} />
    </Section>
  );
}

/** Like `Events`, for a narrow column. */
export function EventFeed(subject: Subject) {
  const history = useEvents(subject);
  const lines = latest(history);
  if (lines.length === 0) return <NoEvents history={history} />;
  return (
    <ul class="feed">
      {lines.map((event) => (
        <li key={keyOf(event)}>
          {ago(event.time)}
          <Glyph state={stateOf(event) ?? 'info'} />
          <span title={printable(event.text)}>
            <SubjectLink event={event} /> <span class="soft">{textOf(event)}</span>{' '}
            {repeats(event) && <span class="faint">×{event.times}</span>}
          </span>
        </li>
      ))}
    </ul>
  );
}

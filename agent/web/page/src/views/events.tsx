// Events: how many and when, then which.
import { type Query, type ViewProps, link, navigate } from '../lib/address';
import { now, useNow } from '../lib/clock';
import { type EventRecord, MAX_EVENTS, important, isTrouble, merged, useEvents } from '../lib/events';
import { ago, dayAndTime, plural } from '../lib/format';
import { covey } from '../lib/names';
import { EventTable } from '../parts/events';
import { type Children, Chips, Command, Note, Title } from '../ui';

const BINS = 90;
const FIRST_EVENTS = 2000;
const MAX_ROWS = 150;
const CHOICES: [string, string][] = [
  ['important', 'what matters'],
  ['trouble', 'trouble'],
  ['all', 'every step'],
];

/** A click on a bar shows the events until its end. With the keyboard, "Earlier events" leads there. */
function Histogram({ events, from }: { events: EventRecord[]; from: number }) {
  const to = useNow();
  const length = Math.max(1, to - from) / BINS;
  const bins = Map.groupBy(events, ({ time }) =>
    Math.min(BINS - 1, Math.floor((Date.parse(time) - from) / length)),
  );
  const most = Math.max(1, ...[...bins.values()].map((bin) => bin.length));
  return (
    <section>
      <svg
        class="bins"
        viewBox={`0 0 ${BINS} ${most}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${plural(events.length, 'event')}, ${events.filter(isTrouble).length} of them trouble`}
      >
        {[...bins].map(([i, bin]) => (
          <g key={i} cursor="pointer" onClick={() => navigate(link.with({ until: bin.at(-1)?.time }))}>
            <title>{`${dayAndTime(bin[0].time)}: ${plural(bin.length, 'event')}`}</title>
            <path class="done" d={`M${i} ${most - bin.length}h.8V${most}H${i}z`} />
            <path class="bad" d={`M${i} ${most - bin.length}h.8v${bin.filter(isTrouble).length}H${i}z`} />
          </g>
        ))}
      </svg>
      <div class="axis faint">
        <span>{dayAndTime(from)}</span>
        {events.length > 0 && <span>the highest bar is {plural(most, 'event')}</span>}
        <span>{dayAndTime(to)}</span>
      </div>
    </section>
  );
}

function LinkNote({ query, children }: { query: Query } & Children) {
  return (
    <Note>
      <a class="quiet" href={link.with(query)}>
        {children}
      </a>
    </Note>
  );
}

export default function EventsView({ query }: ViewProps) {
  const { job, index, about: node, until, more, show = 'important' } = query;
  const history = useEvents(
    { job, index: index ? Number(index) : undefined, node },
    more ? MAX_EVENTS : FIRST_EVENTS,
  );
  const all = history.items;
  const chosen =
    show === 'all' ? all : important(all).filter((event) => show !== 'trouble' || isTrouble(event));
  const earlier = chosen.filter((event) => !until || event.time <= until);
  const lines = show === 'all' ? earlier.toReversed() : merged(earlier);
  const from = all.length > 0 ? Date.parse(all[0].time) : now();
  const subject = node ?? [job, index].filter(Boolean).join('/');
  const options = [job ? [subject] : [], node ? ['--node', node] : []].flat();
  const hasMore = !more && all.length >= FIRST_EVENTS;
  const further = lines.length > MAX_ROWS ? { until: lines[MAX_ROWS].time } : hasMore && { more: 1 };
  return (
    <>
      <Title
        heading={
          <>
            Events
            {subject && (
              <>
                {' '}
                of <span class="mono">{subject}</span>
              </>
            )}
          </>
        }
        lead={<>The last {ago(from)}.</>}
      >
        <Command text={covey('report', 'events', '-f', ...options)} />
      </Title>
      <Histogram events={chosen} from={from} />
      <section>
        <div class="head">
          <Chips parameter="show" chosen={show} choices={CHOICES} />
          <span class="more faint">{plural(chosen.length, 'event')}</span>
        </div>
        {until && <LinkNote query={{ until: null }}>Until {dayAndTime(until)}. Show the latest</LinkNote>}
        <EventTable lines={lines.slice(0, MAX_ROWS)} history={history} />
        {further && <LinkNote query={further}>Earlier events</LinkNote>}
      </section>
    </>
  );
}

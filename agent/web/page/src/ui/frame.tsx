// What all views share: the top bar, notices about missing data, and the tab's title and icon.
import { useEffect, useRef } from 'preact/hooks';
import type { Loaded, Refusal, Schema } from '../api';
import { sessionState } from '../api/session';
import { useSummaryState } from '../api/store';
import { PAGES, link, useAddress } from '../lib/address';
import { ago, at, capital, someNodes } from '../lib/format';
import { useObserved } from '../lib/observable';
import { Glyph } from '../parts/state';
import { search } from './keys';
import { type Children, ErrorText, Icon, classes } from './layout';
import { Navigation, problemsOf } from './navigation';
import { Toast } from './toast';

type Cell = Schema<'CellSummary'>;

const HOST_AND_PORT = /^(?:[\w.-]+|\[[\da-f:]+\]):\d+$/;
const ICON_COLOURS = { bad: '#c62f28', wait: '#a96200', well: '#1d7a4a', lost: '#8b939b' };
const BIRD = 'M0 5.5C2.5 5.5 3.5 1 7 1c2.2 0 3 1.6 5 1.6C11 5.8 8.8 7 6.2 7 3.6 7 1.6 6.8 0 5.5z';
/** The views that show logs or events. */
const NEED_ALL_NODES = ['stack', 'job', 'task', 'node', 'events'];

function Logo() {
  return (
    <svg width="20" height="16" aria-hidden="true" fill="currentColor">
      <path d={BIRD} />
      <path d={BIRD} transform="translate(9 4.6) scale(.9)" />
      <path d={BIRD} transform="translate(2.5 9) scale(.76)" />
    </svg>
  );
}

/** The nodes that are gone or do not answer. */
function silentNodes({ map, missing }: Cell): string[] {
  return [...new Set([...missing, ...map.name.filter((_, i) => 'gs'.includes(map.state[i]))])].sort();
}

function freshness({ data: cell, error }: Loaded<Cell>) {
  if (!cell) return 'not connected';
  if (error) return <>as of {ago(cell.as_of)} ago</>;
  const silent = silentNodes(cell);
  return (cell.stale ? 'no placer' : 'live') + (silent.length > 0 ? `, without ${someNodes(silent)}` : '');
}

/** The same view on other nodes. This page's key is never sent there. */
function OtherPages({ cell }: { cell?: Cell }) {
  const own = [location.host, `${location.host}:443`];
  const others = Object.entries(cell?.pages ?? {}).filter(
    ([, host]) => HOST_AND_PORT.test(host) && !own.includes(host),
  );
  if (others.length === 0)
    return (
      <>
        <code>covey ui</code> works through any node.
      </>
    );
  const links = others.map(([name, host], i) => (
    <>
      {i > 0 && ', '}
      <a class="quiet" href={`https://${host}/${link.with({})}`}>
        {name}
      </a>
    </>
  ));
  return (
    <>
      It is also on {links}; <code>covey ui --on-node</code> signs you in.
    </>
  );
}

function Notice({ state = 'suspect', children }: { state?: string } & Children) {
  return (
    <p class={classes('notice', state === 'suspect' && 'wait')} role="status">
      <Glyph state={state} />
      <span>{children}</span>
    </p>
  );
}

function MissingData({ view, cell, error }: { view: string; cell?: Cell; error?: Refusal }) {
  if (error) {
    return (
      <Notice>
        <ErrorText error={error} /> The page shows what it last knew, and keeps trying.{' '}
        <OtherPages cell={cell} />
      </Notice>
    );
  }
  if (!cell || view === 'cell') return null;
  if (cell.stale) {
    return (
      <Notice>
        The cell has no placer. Tasks keep running, and nothing can be changed. This is what the nodes that
        answer know.
      </Notice>
    );
  }
  const silent = silentNodes(cell);
  if (silent.length === 0 || !NEED_ALL_NODES.includes(view)) return null;
  return (
    <Notice state="unknown">
      No response from {someNodes(silent)}. Logs and the latest events from there are missing.
    </Notice>
  );
}

function Frozen({ frozen }: Pick<Cell, 'frozen'>) {
  if (!frozen) return null;
  return (
    <Notice>
      The cell is frozen since {at(frozen.since)}
      {frozen.until && <>, until {at(frozen.until)}</>}: updates and schedules wait, and no task is moved or
      replaced. Commands still work. <code>covey cell thaw</code> ends it.
    </Notice>
  );
}

/** A tab in the background shows the number of problems, and the worst of them as a colour. */
function useTabLabel({ data: cell, error }: Loaded<Cell>) {
  const { view, args } = useAddress();
  const { count, tone } = problemsOf(cell);
  const name = args.join('/') || (PAGES.find((page) => page.view === view)?.title ?? capital(view));
  const title = `${count > 0 ? `(${count}) ` : ''}${name} · ${cell?.cell ?? 'covey'}`;
  const colour = ICON_COLOURS[cell && !error ? tone : 'lost'];
  useEffect(() => {
    const picture = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="-8 -8 16 16"><circle r="7" fill="${colour}"/></svg>`;
    document
      .querySelector('link[rel=icon]')
      ?.setAttribute('href', `data:image/svg+xml,${encodeURIComponent(picture)}`);
    document.title = title;
  }, [title, colour]);
}

function useConnection(): Loaded<Cell> {
  const state = useObserved(sessionState);
  const summary = useSummaryState();
  if (state.phase === 'open') return summary;
  return state.phase === 'opening' ? { error: state.error } : {};
}

export function Frame({ children }: Children) {
  const { view } = useAddress();
  const state = useObserved(sessionState);
  const connection = useConnection();
  const { data: cell, error } = connection;
  const main = useRef<HTMLElement>(null);
  useTabLabel(connection);
  return (
    <>
      <header class="top">
        <button class="skip" onClick={() => main.current?.focus()}>
          Skip to the content
        </button>
        <a class="cell" href="#/">
          <Logo />
          <span>{cell?.cell || 'covey'}</span>
        </a>
        {state.phase !== 'ended' && <Navigation cell={cell} />}
        {cell && (
          <button class="find" aria-label="Search or run" onClick={search}>
            <Icon name="search" />
            <span>Search or run</span>
            <kbd aria-hidden="true">/</kbd>
          </button>
        )}
        {(cell || error) && (
          <span class={classes('fresh', (error || cell?.stale) && 'stale')}>
            <i />
            <span>{freshness(connection)}</span>
          </span>
        )}
        {state.phase === 'open' && (
          <a
            class="user"
            href={link.page('account')}
            title="Your account"
            aria-current={view === 'account' ? 'page' : undefined}
          >
            {state.session.user}
            {state.session.read_only && <span class="opt">, read-only</span>}
          </a>
        )}
      </header>
      <main ref={main} tabIndex={-1} class={classes(error && 'offline')}>
        <Frozen frozen={cell?.frozen} />
        <MissingData view={view} cell={cell} error={error} />
        <div>{children}</div>
      </main>
      <Toast />
    </>
  );
}

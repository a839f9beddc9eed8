// The links of the top bar. The style sheet decides how many fit, and the menu has the others.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Schema } from '../api';
import { PAGES, PARENTS, link, useAddress } from '../lib/address';
import { classes } from './layout';

type Cell = Schema<'CellSummary'>;
type Page = (typeof PAGES)[number];

const ALWAYS = PAGES.slice(0, 5);
const IF_WIDE = PAGES.slice(5, 8);
const IN_MENU = PAGES.slice(8);

export function problemsOf(cell?: Cell) {
  const { broken = 0, waiting = 0 } = cell?.problem_counts ?? {};
  const tone = broken ? 'bad' : waiting ? 'wait' : 'well';
  return { count: broken + waiting, tone } as const;
}

function Badge({ view, cell }: { view: string; cell?: Cell }) {
  const decisions = cell?.updates.filter((update) => update.needs_decision).length ?? 0;
  const { count, tone } =
    view === 'cell' ? problemsOf(cell) : { count: view === 'updates' ? decisions : 0, tone: 'wait' };
  return count > 0 ? <span class={`count ${tone}`}>{count}</span> : null;
}

export function Navigation({ cell }: { cell?: Cell }) {
  const { view } = useAddress();
  const current = PARENTS[view] ?? view;
  const [isOpen, setOpen] = useState(false);
  const button = useRef<HTMLButtonElement>(null);
  const has = (pages: Page[]) => pages.some((page) => page.view === current);

  useLayoutEffect(() => {
    if (!isOpen) return;
    const listening = new AbortController();
    const { signal } = listening;
    const closeUnlessIn =
      (selector: string) =>
      ({ target }: Event) => {
        if (!(target instanceof Element && target.closest(selector))) setOpen(false);
      };
    addEventListener('click', closeUnlessIn('.top .menu > button'), { signal });
    addEventListener('focusin', closeUnlessIn('.top .menu'), { signal });
    return () => listening.abort();
  }, [isOpen]);

  function closeOnEscape({ key }: KeyboardEvent) {
    if (key !== 'Escape') return;
    setOpen(false);
    button.current?.focus();
  }

  const links = (pages: Page[], kind?: string) =>
    pages.map((page) => (
      <a
        key={page.view}
        href={link.page(page.view)}
        class={kind}
        aria-current={page.view === current ? 'page' : undefined}
      >
        {page.title}
        <Badge view={page.view} cell={cell} />
      </a>
    ));

  return (
    <nav aria-label="Pages">
      {links(ALWAYS)}
      {links(IF_WIDE, 'if-wide')}
      <div class="menu" onKeyDown={closeOnEscape}>
        <button
          ref={button}
          class={classes(has(IN_MENU) && 'here', has(IF_WIDE) && 'here-if-narrow')}
          aria-expanded={isOpen}
          onClick={() => setOpen(!isOpen)}
        >
          More
          <span class="if-narrow">
            <Badge view="updates" cell={cell} />
          </span>
        </button>
        {isOpen && (
          <div>
            {links(IF_WIDE, 'if-narrow')}
            {links(IN_MENU)}
          </div>
        )}
      </div>
    </nav>
  );
}

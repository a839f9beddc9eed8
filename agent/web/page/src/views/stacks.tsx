// All stacks.
import { useState } from 'preact/hooks';
import { currentUser, mayChange, usePolled, useSummaryPart } from '../api';
import { link } from '../lib/address';
import { grouped, plural } from '../lib/format';
import { nameOf } from '../lib/names';
import { StackTable } from '../parts/stacks';
import { Empty, Note, Section, Title } from '../ui';

const MAX_ROWS = 200;

/** The summary has the stacks that most need attention. Only a larger cell needs the whole list. */
function useStacks() {
  const { stacks, count } = useSummaryPart((cell) => ({ stacks: cell.stacks, count: cell.stack_count }));
  const { data: all } = usePolled('/v1/stacks', count > stacks.length ? {} : null);
  const known = new Set(stacks.map(nameOf));
  const others = all?.items.filter((stack) => !known.has(nameOf(stack))) ?? [];
  return { stacks: [...stacks, ...others], count };
}

export default function StacksView() {
  const { stacks, count } = useStacks();
  const [filter, setFilter] = useState('');
  const matching = stacks.filter((stack) => nameOf(stack).includes(filter.trim().toLowerCase()));
  const lead = 'A stack is one application: the services of a Compose file, which are released together.';
  const create = mayChange(currentUser()) && (
    <a class="button main" href={link.page('new')}>
      New stack
    </a>
  );
  if (count === 0) {
    return (
      <Empty heading="No stacks yet" lead={lead}>
        {create}
      </Empty>
    );
  }
  return (
    <>
      <Title heading="Stacks" lead={lead}>
        {create && <div class="buttons">{create}</div>}
      </Title>
      <Section
        heading={plural(count, 'stack')}
        beside={
          <input
            class="filter"
            type="search"
            placeholder="Filter"
            aria-label="Filter the stacks by name"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
        }
      >
        {matching.length > 0 ? (
          <StackTable stacks={matching.slice(0, MAX_ROWS)} />
        ) : (
          <Note>No stack has such a name.</Note>
        )}
        {matching.length > MAX_ROWS && (
          <Note>The filter finds the other {grouped(matching.length - MAX_ROWS)}.</Note>
        )}
      </Section>
    </>
  );
}

// The first view: the verdict, the problems, the stacks and jobs, and beside them usage, nodes and what has changed.
import { type Schema, currentUser, mayChange, useLive, useSummary } from '../api';
import { type ViewProps, link } from '../lib/address';
import { grouped, plural, sum } from '../lib/format';
import { AddNodeButton } from '../parts/add-node';
import { EventFeed } from '../parts/events';
import { UsageSection } from '../parts/graph';
import { MAX_LISTED_NODES, MapSection, countNodes } from '../parts/map';
import { AlertSection } from '../parts/monitoring';
import { Problems } from '../parts/problems';
import { StackTable } from '../parts/stacks';
import { Strip } from '../parts/state';
import { JobTable, ShortNodeTable } from '../parts/tables';
import { Buttons, Columns, Command, Icon, Note, Section, classes } from '../ui';

type Props = { cell: Schema<'CellSummary'> };

const MAX_PROBLEMS = 8;
const MAX_STACKS = 12;
const MAX_JOBS = 14;

function VerdictWords({ cell: { stale, problems, problem_counts } }: Props) {
  if (stale) return <>{problems.some(({ kind }) => kind === 'no_majority') ? 'No majority' : 'No placer'}</>;
  const { broken, waiting } = problem_counts;
  const words = [broken && `${grouped(broken)} broken`, waiting && `${grouped(waiting)} waiting`].filter(
    Boolean,
  );
  if (words.length > 0) return <>{words.join(', ')}</>;
  return (
    <>
      <span class="well">
        <Icon name="tick" />
      </span>
      Nothing is wrong
    </>
  );
}

function Verdict({ cell }: Props) {
  const tasks: Record<string, number> = { ...cell.tasks, succeeded: 0, stopped: 0 };
  const nodes = cell.map.name.length;
  const alive = countNodes(cell.map.state, 'a') + countNodes(cell.map.state, 'd');
  return (
    <div class="verdict">
      <h1 aria-live="polite">
        <VerdictWords cell={cell} />
      </h1>
      <p class="lead">
        <Strip counts={tasks} />
        <span>
          {grouped(tasks.running ?? 0)} of {plural(sum(Object.values(tasks)), 'task')} run,{' '}
          {tasks.unknown > 0 && `${grouped(tasks.unknown)} unknown, `}
          on {alive < nodes && `${grouped(alive)} of `}
          {plural(nodes, 'node')}
        </span>
      </p>
    </div>
  );
}

function CellProblems({ cell, showsAll }: Props & { showsAll: boolean }) {
  const all = useLive('/v1/problems', showsAll ? {} : null);
  const shown = showsAll ? (all.data?.items ?? cell.problems) : cell.problems.slice(0, MAX_PROBLEMS);
  const omitted = sum(Object.values(cell.problem_counts)) - shown.length;
  const more = `and ${grouped(omitted)} more`;
  return (
    <>
      <Problems problems={shown} maxFixes={1} />
      {omitted > 0 && (
        <Note>
          {showsAll ? (
            more
          ) : (
            <a class="quiet" href={link.with({ problems: 'all' })}>
              {more}
            </a>
          )}
        </Note>
      )}
    </>
  );
}

function Notes({ cell: { notes }, isOpen }: Props & { isOpen: boolean }) {
  if (notes.length === 0) return null;
  return (
    <>
      <Note>
        <a class="quiet" href={link.with({ notes: isOpen ? null : 'all' })} aria-expanded={isOpen}>
          {plural(notes.length, 'note')} of covey cell doctor
        </a>
      </Note>
      {isOpen && (
        <div class="notes">
          <Problems problems={notes} maxFixes={1} label="Notes" />
        </div>
      )}
    </>
  );
}

function NewStackLink({ isMain = false }) {
  if (!mayChange(currentUser())) return null;
  return (
    <a class={classes('button', isMain && 'main')} href={link.page('new')}>
      New stack
    </a>
  );
}

const INVITATION =
  'A stack is an application: the services of a Compose file, which you paste or keep in git.';

function Welcome({ cell }: Props) {
  return (
    <div class="welcome">
      <h1>Nothing runs here yet</h1>
      <p class="lead">The cell has {plural(cell.map.name.length, 'node')}.</p>
      {mayChange(currentUser()) && (
        <>
          <h2>Create a stack</h2>
          <p>{INVITATION}</p>
          <NewStackLink isMain />
          <p class="soft">Or in the folder of the Compose file:</p>
          <Command text="covey up" />
        </>
      )}
      {mayChange() && (
        <>
          <h2>Add a machine</h2>
          <Buttons>
            <AddNodeButton />
          </Buttons>
        </>
      )}
    </div>
  );
}

function Stacks({ cell: { stacks, stack_count } }: Props) {
  const beside = (
    <span class="more with-button">
      {stack_count > 0 && <a href={link.page('stacks')}>all {grouped(stack_count)}</a>}
      <NewStackLink />
    </span>
  );
  return (
    <Section heading="Stacks" beside={beside}>
      {stacks.length > 0 ? (
        <StackTable stacks={stacks.slice(0, MAX_STACKS)} />
      ) : (
        <Note>No stacks yet. {INVITATION}</Note>
      )}
    </Section>
  );
}

function OtherJobs({ cell: { jobs, job_counts, stack_count } }: Props) {
  const others = jobs.filter((job) => !job.stack);
  // The summary has only the first jobs, so there may be more that are in no stack.
  if (others.length === 0 && jobs.length >= job_counts.all) return null;
  const more = (
    <a class="more" href={link.page('jobs')}>
      all {plural(job_counts.all, 'job')}
    </a>
  );
  return (
    <Section heading={stack_count > 0 ? 'Other jobs' : 'Jobs'} beside={more}>
      {others.length > 0 && <JobTable jobs={others.slice(0, MAX_JOBS)} />}
    </Section>
  );
}

function Aside({ cell }: Props) {
  return (
    <>
      <UsageSection machines={cell} height={96} />
      {cell.map.name.length <= MAX_LISTED_NODES && (
        <Section heading="Nodes" beside={<span class="more faint">CPU, memory, tasks</span>}>
          <ShortNodeTable nodes={cell.nodes} />
        </Section>
      )}
      <Section
        heading="What changed"
        beside={
          <a class="more" href={link.page('events')}>
            all events
          </a>
        }
      >
        <EventFeed />
      </Section>
    </>
  );
}

export default function CellView({ query }: ViewProps) {
  const cell = useSummary();
  if (cell.job_counts.all === 0 && cell.stack_count === 0 && cell.problems.length === 0)
    return <Welcome cell={cell} />;
  return (
    <Columns narrow aside={<Aside cell={cell} />}>
      <section>
        <Verdict cell={cell} />
        <CellProblems cell={cell} showsAll={query.problems === 'all'} />
        <Notes cell={cell} isOpen={query.notes === 'all'} />
      </section>
      <MapSection map={cell.map} />
      <AlertSection />
      <Stacks cell={cell} />
      <OtherJobs cell={cell} />
    </Columns>
  );
}

// The backups of a stack: those of each task that has volumes or makes dumps.
import { useEffect, useState } from 'preact/hooks';
import {
  type Loaded,
  type Refusal,
  type Schema,
  get,
  mayChange,
  nullIf,
  refusalOf,
  usePolled,
} from '../../api';
import { type TaskPath, link } from '../../lib/address';
import { someNodes } from '../../lib/format';
import { warnBeforeLeaving } from '../../lib/leaving';
import { nameOf } from '../../lib/names';
import { BackedUp, Backups, NoStore, lacksStore, useBackups } from '../../parts/backups';
import { backUp } from '../../parts/backups/backup';
import { Glyph } from '../../parts/state';
import { Button, ErrorText, Note, Placeholder, Section, useAction } from '../../ui';

/** These hold no data: the cache of builds, and the marker that keeps a task with host paths on its node. */
const INTERNAL_VOLUMES = ['covey-build-cache', 'host-paths'];

type Name = { owner: string; name: string };

interface Outcome {
  task: TaskPath;
  copied?: Schema<'VolumesCopied'>;
  error?: Refusal;
}

function field(value: unknown, name: string): unknown {
  return value instanceof Object ? Reflect.get(value, name) : undefined;
}

async function dumpingTasks({ owner, name }: Name): Promise<TaskPath[]> {
  const job = await get('/v1/jobs/{owner}/{name}', { path: { owner, name } }).catch(nullIf('not_found'));
  const command = field(field(job?.document, 'backup'), 'dump');
  if (!job || !Array.isArray(command) || command.length === 0) return [];
  return Array.from({ length: Math.max(1, job.count) }, (_, index) => ({ owner, job: name, index }));
}

/** A task can make dumps without having a volume. Only its job's definition tells. */
function useDumpingTasks(jobs: Name[], revision: unknown): Loaded<TaskPath[]> {
  const [loaded, setLoaded] = useState<Loaded<TaskPath[]>>({});
  useEffect(() => {
    Promise.all(jobs.map(dumpingTasks)).then(
      (lists) => setLoaded({ data: lists.flat() }),
      (error) => setLoaded(({ data }) => ({ data, error: refusalOf(error) })),
    );
  }, [jobs.map(nameOf).join(), loaded.error && revision]);
  return loaded;
}

function holdsData(volumes: Schema<'Volumes'>, stack: Name, jobs: Name[]): boolean {
  const isMember = volumes.stack === stack.name || jobs.some((job) => job.name === volumes.job);
  const hasData = volumes.names.some((name) => !INTERNAL_VOLUMES.includes(name));
  return volumes.owner === stack.owner && isMember && hasData && !volumes.set_aside_from;
}

function BackUpAll({ tasks }: { tasks: TaskPath[] }) {
  const [outcomes, setOutcomes] = useState<Outcome[]>([]);
  // One task after another, and a failure does not keep the others from being backed up.
  const action = useAction(async () => {
    const stopWarning = warnBeforeLeaving();
    const done: Outcome[] = [];
    for (const task of tasks) {
      setOutcomes([...done, { task }]);
      const outcome = await backUp(task).then(
        (copied) => ({ task, copied }),
        (error) => ({ task, error: refusalOf(error) }),
      );
      done.push(outcome);
    }
    setOutcomes(done);
    stopWarning();
  });
  return (
    <div class="backups-all">
      <Button kind="main" pending={action.pending} onClick={() => action.run()}>
        Back up all
      </Button>
      <ul class="effects" aria-live="polite">
        {outcomes.map(({ task, copied, error }) => (
          <li key={nameOf(task)}>
            <Glyph state={error ? 'failed' : copied ? 'done' : 'starting'} />
            <span>
              <code>{nameOf(task)}</code> {copied && <BackedUp copied={copied} />}
              {error && <ErrorText error={error} />}
            </span>
          </li>
        ))}
      </ul>
    </div>
  );
}

export default function StackBackups({ stack, jobs }: { stack: Name; jobs: Name[] }) {
  const volumes = usePolled('/v1/volumes');
  const dumping = useDumpingTasks(jobs, volumes.data?.as_of);
  const holders = volumes.data?.items.filter((item) => holdsData(item, stack, jobs)) ?? [];
  const all = [...holders, ...(dumping.data ?? [])].map(({ owner, job, index }) => ({ owner, job, index }));
  const tasks = [...new Map(all.map((task) => [nameOf(task), task])).values()];
  const first = useBackups(tasks.at(0) ?? null);
  if (!volumes.data || !dumping.data) return <Placeholder error={volumes.error ?? dumping.error} />;
  if (lacksStore(first.error)) return <NoStore />;
  const { missing } = volumes.data;
  return (
    <>
      {missing.length > 0 && <Note>No response from {someNodes(missing)}. This list may be incomplete.</Note>}
      {tasks.length === 0 && (
        <Note>No task of this stack has volumes yet, so there is nothing to back up.</Note>
      )}
      {tasks.length > 0 && mayChange(stack.owner) && <BackUpAll tasks={tasks} />}
      {tasks.map((task) => (
        <Section
          key={nameOf(task)}
          heading={nameOf(task)}
          beside={
            <a class="more" href={link.volume(task)}>
              Volumes
            </a>
          }
        >
          <Backups task={task} />
        </Section>
      ))}
    </>
  );
}

// Going back to an earlier release.
import { mayChange, post, useLive, useObstacle } from '../../api';
import { link, navigate } from '../../lib/address';
import { nameOf } from '../../lib/names';
import { Button, Facts, FormDialog, Note, lazy, openDialog } from '../../ui';
import { report } from './notes';
import {
  type Release,
  type Service,
  type Stack,
  currentRelease,
  isStopped,
  pathTo,
  serviceName,
} from './stack';

const SourceDiff = lazy(() => import('./source-diff'));

/** The names of the services, by what a rollback does with them. */
function effects(stack: Stack, { versions }: Release) {
  const differing = stack.services.filter(
    ({ name, version }) => name in versions && versions[name] !== version,
  );
  const added = stack.services.filter(({ name, state }) => !(name in versions) && state !== 'stopped');
  const removed = Object.keys(versions).filter((job) => !stack.services.some(({ name }) => name === job));
  const isSpared = (service: Service) => service.is_step || isStopped(service);
  const jobs = (services: Service[]) => services.map(({ name }) => name);
  return {
    returned: [...jobs(differing.filter((service) => !isSpared(service))), ...removed],
    stopped: jobs(added),
    spared: jobs(differing.filter(isSpared)),
  };
}

interface RollbackProps {
  stack: Stack;
  target: Release;
  /** Whether the user has chosen the release. Otherwise the cell protects data that a new image may have converted. */
  isChosen: boolean;
}

function Confirmation({ stack, target, isChosen }: RollbackProps) {
  const path = pathTo(stack);
  const { data: latest } = useLive('/v1/summary/stacks/{owner}/{name}', { path });
  // Without a number, the cell chooses the release by the state of the latest one.
  const isOutdated =
    latest &&
    (latest.release.release !== stack.release.release ||
      latest.last_done !== stack.last_done ||
      latest.release.rolled_back_to !== stack.release.rolled_back_to);
  const obstacle =
    useObstacle() ?? (isOutdated ? 'The stack has changed meanwhile. Close this and look again.' : null);
  const current = stack.releases.find(({ release }) => release === currentRelease(stack));
  const { returned, stopped, spared } = effects(stack, target);
  const names = (jobs: string[]) =>
    jobs.length > 0 && <code>{jobs.map((job) => serviceName(stack.name, job)).join(', ')}</code>;

  async function send() {
    const body = { release: isChosen ? target.release : undefined };
    const { release, notes = [], jobs } = await post('/v1/stacks/{owner}/{name}/rollback', { path, body });
    navigate(link.stack(stack));
    const title = release ? `The rollback to release ${target.release} has begun` : 'Nothing had to change';
    report(title, [...notes, ...jobs.flatMap((job) => job.notes ?? [])]);
  }

  return (
    <FormDialog
      title={`Roll ${nameOf(stack)} back to release ${target.release}`}
      kind="wide"
      submit="Roll back"
      disabled={obstacle !== null}
      onSubmit={send}
    >
      <p>
        This makes a new release with the images, Compose files and variables of release {target.release}. The
        data in volumes, secrets, and variables that were set by hand stay as they are.
      </p>
      <Facts
        list={[
          ['Go back', names(returned)],
          ['Stop, and keep their data', names(stopped)],
          ['Do not run again', names(spared)],
        ]}
      />
      <p class="soft">
        {isChosen
          ? 'A service with a volume gets its old image too. If a newer image has converted the data, the old one may not be able to read it.'
          : 'A service with a volume keeps a newer image, because that may have converted the data.'}
      </p>
      {stack.git?.following && <p class="soft">The next commit is released as usual.</p>}
      {current?.has_source && target.has_source && (
        <SourceDiff stack={path} from={current.release} to={target.release} />
      )}
      {obstacle && <Note>{obstacle}</Note>}
    </FormDialog>
  );
}

/** Without `to`, this returns from a running or failed release to the last one that was done. */
export function RollBackButton({ stack, to, kind }: { stack: Stack; to?: Release; kind?: 'main' }) {
  const target = to ?? stack.releases.find(({ release }) => release === stack.last_done);
  if (!target || !mayChange(stack.owner)) return null;
  return (
    <Button
      kind={kind}
      onClick={() => openDialog(<Confirmation stack={stack} target={target} isChosen={to !== undefined} />)}
    >
      {to ? 'Roll back to this release' : `Roll back to release ${target.release}`}
    </Button>
  );
}

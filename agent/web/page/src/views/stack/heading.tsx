// The heading of a stack, with the actions that apply to all its services.
import { mayChange, post, useObstacle } from '../../api';
import { link } from '../../lib/address';
import { capital, plural } from '../../lib/format';
import { nameOf } from '../../lib/names';
import { StateWord, jobLook } from '../../parts/state';
import { AddressLink, Button, Buttons, FormDialog, Note, Title, openDialog } from '../../ui';
import { report } from './notes';
import { type Service, type Stack, currentRelease, hasEnded, isStopped, pathTo } from './stack';

const MAX_ADDRESSES = 4;

/** The states of jobs, beginning with those that most need attention. */
const BY_URGENCY =
  'failed failing blocked halted unhealthy waiting paused updating starting running sleeping scheduled stopped finished succeeded';

function stateOf({ services }: Stack): string {
  const states = new Set(services.map(jobLook));
  return BY_URGENCY.split(' ').find((state) => states.has(state)) ?? 'waiting';
}

const VERBS = {
  restart: {
    done: 'Restarting',
    effect: 'A service with a single task is unavailable for a moment.',
  },
  stop: {
    done: 'Stopping',
    effect:
      'Each service stops after the services that depend on it, and stays stopped until you start it. The data is kept.',
  },
  start: {
    done: 'Starting',
    effect: 'Each starts after those that it needs. Completed steps do not run again.',
  },
};

type Verb = keyof typeof VERBS;

function Confirmation({ stack, verb, services }: { stack: Stack; verb: Verb; services: Service[] }) {
  const obstacle = useObstacle();

  async function send() {
    const { notes } = await post(`/v1/stacks/{owner}/{name}/${verb}`, { path: pathTo(stack) });
    report(`${VERBS[verb].done} ${nameOf(stack)}`, notes);
  }

  return (
    <FormDialog
      title={`${capital(verb)} ${nameOf(stack)}`}
      submit={`${capital(verb)} the stack`}
      grave={verb === 'stop'}
      disabled={obstacle !== null}
      onSubmit={send}
    >
      <p>
        This {verb}s {plural(services.length, 'service')}:{' '}
        <code>{services.map(({ service }) => service).join(', ')}</code>.
      </p>
      <p class="soft">{VERBS[verb].effect}</p>
      {obstacle && <Note>{obstacle}</Note>}
    </FormDialog>
  );
}

function Actions({ stack }: { stack: Stack }) {
  const active = stack.services.filter((service) => !hasEnded(service));
  const stopped = stack.services.filter((service) => isStopped(service) && !service.is_step);
  const button = (verb: Verb, services: Service[]) =>
    services.length > 0 && (
      <Button
        kind={verb === 'start' && active.length === 0 ? 'main' : undefined}
        onClick={() => openDialog(<Confirmation stack={stack} verb={verb} services={services} />)}
      >
        {capital(verb)}
      </Button>
    );
  return (
    <Buttons>
      {button('start', stopped)}
      {button('restart', active)}
      {button('stop', active)}
    </Buttons>
  );
}

function Lead({ stack }: { stack: Stack }) {
  const release = currentRelease(stack);
  const original = stack.git?.preview_of ?? stack.services.find(({ copy_of }) => copy_of)?.copy_of;
  const urls = new Set(stack.services.flatMap(({ urls }) => urls));
  return (
    <>
      <StateWord state={stateOf(stack)} />
      {release > 0 ? (
        <a href={link.stack(stack, 'releases')}>release {release}</a>
      ) : (
        <span>no release yet</span>
      )}
      {original && (
        <a href={link.stack({ owner: stack.owner, name: original })}>
          {stack.git?.preview_of ? 'preview' : 'copy'} of {original}
        </a>
      )}
      {[...urls].slice(0, MAX_ADDRESSES).map((url) => (
        <AddressLink key={url} address={url} />
      ))}
    </>
  );
}

export function Heading({ stack }: { stack: Stack }) {
  return (
    <Title heading={<span class="mono">{nameOf(stack)}</span>} lead={<Lead stack={stack} />}>
      {mayChange(stack.owner) && <Actions stack={stack} />}
    </Title>
  );
}

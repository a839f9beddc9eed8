// The services of a stack. Each row opens to show its tasks and its actions.
import { useState } from 'preact/hooks';
import { openChange, changes } from '../../actions';
import { mayChange } from '../../api';
import { link } from '../../lib/address';
import { RESOURCES, ago, grouped, plural, sentence, sum } from '../../lib/format';
import { RunCommandButton } from '../../parts/one-off';
import { Glyph, StateWord, Strip, UsageGauge, jobLook, toneOf } from '../../parts/state';
import { TerminalButton } from '../../parts/terminal';
import { AddressLink, Button, Buttons, Facts, ImageName, NameLink, NodeLink, Section } from '../../ui';
import { conditionsOf } from './dependencies';
import { type Service, type Stack, hasEnded, pathTo } from './stack';

function Addresses({ list }: { list: string[] }) {
  return (
    <span class="addresses">
      {list.map((address) => (
        <AddressLink key={address} address={address} />
      ))}
    </span>
  );
}

function Tasks({ service }: { service: Service }) {
  const rest = sum(Object.values(service.conditions)) - service.tasks.length;
  return (
    <ul>
      {service.tasks.map((task) => (
        <li key={task.index} class="task-line">
          <NameLink of={task} />
          <StateWord state={task.condition} />
          {task.node && (
            <span class="soft">
              on <NodeLink name={task.node} />
            </span>
          )}
          {task.since && <span class="soft">for {ago(task.since)}</span>}
          {task.restarts > 0 && <span class="soft">{plural(task.restarts, 'restart')}</span>}
        </li>
      ))}
      {rest > 0 && <li class="soft">and {grouped(rest)} more</li>}
    </ul>
  );
}

function Changes({ service }: { service: Service }) {
  const running = service.tasks.find((task) => task.state === 'running');
  const isActive = !hasEnded(service);
  const job = pathTo(service);
  const button = (label: string, change: changes.Change) => (
    <Button key={label} onClick={() => openChange(change)}>
      {label}
    </Button>
  );
  return (
    <>
      {running?.index != null && (
        <TerminalButton task={{ owner: service.owner, job: service.name, index: running.index }} />
      )}
      <RunCommandButton job={pathTo(service)} />
      {isActive && service.kind === 'service' && button('Scale', changes.scale(job, service.count))}
      {service.state !== 'stopped' && button(isActive ? 'Restart' : 'Run again', changes.restart(job))}
      {isActive && button('Stop', changes.stop(job))}
      {service.state === 'stopped' && button('Start', changes.start(job))}
    </>
  );
}

function Details({ stack, service }: { stack: Stack; service: Service }) {
  const inside = service.cell_addresses ?? [];
  const conditions = conditionsOf(stack.name, service);
  return (
    <div class="details">
      <Buttons>
        <a class="button" href={link.stack(stack, 'logs', { service: service.service })}>
          Logs
        </a>
        {mayChange(stack.owner) && <Changes service={service} />}
      </Buttons>
      <Facts
        list={[
          ['Image', service.image && <ImageName image={service.image} />],
          ['In the cell', inside.length > 0 && <Addresses list={inside} />],
          ['Starts when', conditions],
          ['Tasks', service.tasks.length > 0 && <Tasks service={service} />],
        ]}
      />
    </div>
  );
}

function Usage({ service }: { service: Service }) {
  // The limits of some tasks would be the wrong measure for the usage of all.
  const tasks = service.tasks.length >= sum(Object.values(service.conditions)) ? service.tasks : undefined;
  return (
    <>
      {RESOURCES.map((resource) => (
        <div key={resource.key} class={resource.name}>
          <span class="label">{resource.title}</span>
          <UsageGauge resource={resource} usage={service.usage} tasks={tasks} />
        </div>
      ))}
    </>
  );
}

function Row({ stack, service }: { stack: Stack; service: Service }) {
  const [isOpen, setOpen] = useState(false);
  const look = jobLook(service);
  const tone = toneOf(look);
  const isCalm = tone === 'calm' || tone === 'done';
  const toggle = mayChange(stack.owner) ? 'Manage' : 'Details';
  return (
    <li data-row>
      <div class="name">
        <Glyph state={look} />
        <a class="mono" href={link.job(service)}>
          {service.service}
        </a>
        {service.is_step && <span class="faint">step</span>}
      </div>
      <span class={isCalm ? 'word soft' : `word ${tone}`}>{look}</span>
      <span class="ready">
        {!hasEnded(service) && (
          <>
            <Strip counts={service.conditions} />
            <span>
              {grouped(service.ready)}
              <span class="faint">/{grouped(service.count)}</span>
            </span>
          </>
        )}
      </span>
      {service.running > 0 && <Usage service={service} />}
      <button
        type="button"
        class="toggle"
        aria-label={`${toggle}: ${service.service}`}
        aria-expanded={isOpen}
        onClick={() => setOpen(!isOpen)}
      >
        {toggle}
      </button>
      {service.urls.length > 0 && (
        <p class="below">
          <Addresses list={service.urls} />
        </p>
      )}
      {!isCalm && service.reason && <p class="below soft">{sentence(service.reason)}</p>}
      {isOpen && <Details stack={stack} service={service} />}
    </li>
  );
}

export function Services({ stack }: { stack: Stack }) {
  return (
    <Section heading="Services">
      <ul class="services">
        <li class="heads" aria-hidden="true">
          <span>Service</span>
          <span>State</span>
          <span>Ready</span>
          <span>CPU</span>
          <span>Memory</span>
        </li>
        {stack.services.map((service) => (
          <Row key={service.name} stack={stack} service={service} />
        ))}
      </ul>
    </Section>
  );
}

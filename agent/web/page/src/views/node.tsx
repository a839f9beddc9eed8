// One node: what it runs, its usage, what its failure would do, and what `covey cell doctor` knows of it.
import type { ComponentChildren } from 'preact';
import { ActionButton, changes } from '../actions';
import { type Schema, useLive, usePolled, useSummaryPart } from '../api';
import { type ViewProps, link } from '../lib/address';
import { MEMORY, ago, amount, sentence, until } from '../lib/format';
import { EventSection } from '../parts/events';
import { IfItFailed } from '../parts/forecast';
import { UsageSection } from '../parts/graph';
import { MAX_LISTED_NODES } from '../parts/map';
import { Problems } from '../parts/problems';
import { StateWord, nodeState } from '../parts/state';
import { TaskSection, placeOf, rolesOf } from '../parts/tables';
import { Buttons, Columns, ErrorText, Facts, NodeLink, Note, Placeholder, Section, Tags, Title } from '../ui';

const DOCTOR_INTERVAL_MS = 300_000;

type Node = Schema<'Node'>;

function Lead({ node, last_seen: lastSeen }: Pick<Schema<'NodeOverview'>, 'node' | 'last_seen'>) {
  return (
    <>
      <StateWord state={nodeState(node)} />
      {lastSeen && <>, last seen {ago(lastSeen)} ago</>}
      {[...rolesOf(node), ...placeOf(node)].map((word) => `, ${word}`)}
      {node.version && `, covey ${node.version}`}
    </>
  );
}

function pathText({ rtt_us: rtt, relay, why }: Schema<'Connection'>, node: Node): ComponentChildren {
  if (rtt === null)
    return (
      <span class="bad" title={why ?? undefined}>
        no
      </span>
    );
  const direct = node.paths ? ' direct' : '';
  return `${(rtt / 1000).toFixed(1)} ms${relay ? ` relayed by ${relay}` : direct}`;
}

/** Those that fail come first. */
function connections(doctor: Schema<'Doctor'>, node: Node): ComponentChildren {
  const pairs = doctor.pairs
    .filter((pair) => pair.from === node.name)
    .sort((a, b) => Number(b.rtt_us === null) - Number(a.rtt_us === null))
    .slice(0, MAX_LISTED_NODES);
  return (
    pairs.length > 0 &&
    pairs.map((pair) => (
      <div key={pair.to} class="reach">
        <NodeLink name={pair.to} /> {pathText(pair, node)}
      </div>
    ))
  );
}

/** `covey cell doctor` asks every node, so in a large cell it runs only on request. */
function NodeFacts({ node, isRequested }: { node: Node; isRequested: boolean }) {
  const examines = useSummaryPart((cell) => cell.map.name.length <= MAX_LISTED_NODES) || isRequested;
  const { data: doctor } = usePolled('/v1/doctor', examines ? { intervalMs: DOCTOR_INTERVAL_MS } : null);
  const exam = doctor?.nodes.find(({ name }) => name === node.name);
  const notes =
    doctor?.items.filter((item) => item.severity !== 'wrong' && item.nodes.includes(node.name)) ?? [];
  const labels = Object.entries(node.labels).map((pair) => pair.join('='));
  const list: [string, ComponentChildren][] = [
    ['address', node.addr && <code>{node.addr}</code>],
    ['task addresses', node.blocks && <code>{node.blocks.join(' ')}</code>],
    ['network', node.network_problem && `${node.network_problem.text}; ${node.network_problem.hint}`],
    ['UDP port', node.paths && (node.paths.closed ? 'closed' : 'open')],
    [
      'disk free',
      exam?.disk && (
        <>
          {amount(MEMORY, exam.disk.free_bytes)} of {amount(MEMORY, exam.disk.size_bytes)}
        </>
      ),
    ],
    ['certificate', exam?.certificate_ends && <>{until(exam.certificate_ends)} left</>],
    ['clock', exam?.clock_ahead_ms != null && `${Math.abs(exam.clock_ahead_ms)} ms off`],
    ['reaches', doctor && connections(doctor, node)],
    ['labels', labels.length > 0 && <Tags list={labels} />],
  ];
  const request = (
    <a class="more" href={link.with({ doctor: 1 })}>
      run covey cell doctor
    </a>
  );
  return (
    <>
      <Section heading="Facts" beside={!examines && request}>
        <Facts list={list} />
      </Section>
      {notes.length > 0 && (
        <Section heading="Notes">
          {notes.map(({ text, hint }) => (
            <Note key={text}>
              {sentence(text)} {sentence(hint)}
            </Note>
          ))}
        </Section>
      )}
    </>
  );
}

export default function NodeView({ args: [name], query }: ViewProps) {
  const { data, error } = useLive('/v1/summary/nodes/{node}', { path: { node: name } });
  const heading = <span class="mono">{name}</span>;
  const usage = <UsageSection node={name} machines={data?.node} height={96} />;
  if (!data) {
    return (
      <>
        <Title heading={heading} lead={error && <ErrorText error={error} />} />
        {error ? (
          <Columns aside={usage}>
            <EventSection node={name} />
          </Columns>
        ) : (
          <Placeholder />
        )}
      </>
    );
  }
  const { node, problems } = data;
  const aside = (
    <>
      {usage}
      {node.state === 'alive' && !data.stale && (
        <Section heading="If it failed now">
          <IfItFailed nodes={name} />
        </Section>
      )}
      <NodeFacts node={node} isRequested={Boolean(query.doctor)} />
    </>
  );
  return (
    <>
      <Title heading={heading} lead={<Lead {...data} />}>
        <Buttons>
          <ActionButton label="Label" change={changes.label(name)} />
          {node.admin === 'active' ? (
            <ActionButton change={changes.drain(name)} />
          ) : (
            <ActionButton change={changes.undrain(name)} />
          )}
        </Buttons>
      </Title>
      {problems.length > 0 && (
        <section>
          <Problems problems={problems} maxFixes={1} />
        </section>
      )}
      <Columns aside={aside}>
        <TaskSection of={data} />
        <EventSection node={name} />
      </Columns>
    </>
  );
}

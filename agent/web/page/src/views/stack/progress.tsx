// A release on its way: the commit, the build, the rehearsal, and then each service.
import type { ComponentChildren } from 'preact';
import type { Schema } from '../../api';
import { link } from '../../lib/address';
import { ago, capital, sentence } from '../../lib/format';
import { Log } from '../../parts/log';
import { Glyph, jobLook, toneOf } from '../../parts/state';
import { Section } from '../../ui';
import { RollBackButton } from './rollback';
import { type Stack, serviceName, shortCommit } from './stack';

type Job = Schema<'JobSummary'>;

interface StepProps {
  title: string;
  state?: string;
  detail?: ComponentChildren;
  children?: ComponentChildren;
}

function Step({ title, state = 'starting', detail, children }: StepProps) {
  return (
    <li aria-current={state === 'starting' ? 'step' : undefined}>
      <Glyph state={state} />
      <div>
        <b>{title}</b> <span class="soft">{detail}</span>
        {children}
      </div>
    </li>
  );
}

function JobLine({ name, state, text }: { name: string; state: string; text: string }) {
  return (
    <li>
      <Glyph state={state} />
      <code>{name}</code>
      <span class={toneOf(state) === 'bad' ? 'bad' : 'soft'}>{sentence(text)}</span>
    </li>
  );
}

const JobLog = ({ job }: { job: Job }) => (
  <Log task={{ owner: job.owner, job: job.name, index: 0, state: job.state }} />
);

function Rehearsal({ owner, rehearsal }: { owner: string; rehearsal: Schema<'Rehearsal'> }) {
  const copy = (
    <a class="mono quiet" href={link.stack({ owner, name: rehearsal.stack })}>
      {rehearsal.stack}
    </a>
  );
  if (rehearsal.jobs.length === 0) return <Step title="Rehearsal" detail="The data is being copied." />;
  return (
    <Step title="Rehearsal" detail={<>on the copy {copy}</>}>
      <ul class="waits">
        {rehearsal.jobs.map((job) => (
          <JobLine
            key={job.name}
            name={serviceName(rehearsal.stack, job.name)}
            state={job.state}
            text={job.reason ?? capital(job.state)}
          />
        ))}
      </ul>
    </Step>
  );
}

/** The jobs that a release or its rollback changes, each with what it waits for. */
function Rollout({ stack, jobs }: { stack: Stack; jobs: string[] }) {
  function line(job: string) {
    const name = serviceName(stack.name, job);
    const service = stack.services.find((service) => service.name === job);
    const state = service ? jobLook(service) : 'stopped';
    if (job in stack.waiting) {
      const look = ['calm', 'done'].includes(toneOf(state)) ? 'starting' : state;
      return <JobLine key={job} name={name} state={look} text={stack.waiting[job]} />;
    }
    if (state === 'running') return <JobLine key={job} name={name} state="done" text="Ready" />;
    const text = service?.reason ?? capital(state);
    return <JobLine key={job} name={name} state={state} text={text} />;
  }

  return <ul class="waits">{jobs.map(line)}</ul>;
}

function Release({ stack }: { stack: Stack }) {
  const { release, rolled_back_to, outcomes, changed, summary, message } = stack.release;
  if (rolled_back_to === null) {
    return (
      <Step title={`Release ${release}`} detail={message ?? summary}>
        <Rollout stack={stack} jobs={changed} />
      </Step>
    );
  }
  return (
    <>
      <Step title={`Release ${release}`} state="failed" detail={message ?? summary} />
      <Step title={`Rollback to release ${rolled_back_to}`}>
        <Rollout stack={stack} jobs={Object.keys(outcomes)} />
      </Step>
    </>
  );
}

export function Progress({ stack }: { stack: Stack }) {
  const { release, activity, git } = stack;
  const { build, rehearsal, follower } = activity;
  const following = git?.following;
  const commit = following?.tried?.outcome === 'running' ? following.tried.commit : null;
  const isRolling = release.release > 0 && release.state === 'running';
  if (!commit && !build && !rehearsal && !isRolling) return null;
  const isPreparing = !build && !rehearsal && !isRolling;
  const canAbort = isRolling && release.rolled_back_to === null && stack.last_done !== null;
  const beside = isRolling && (
    <span class="soft">
      {release.by && `by ${release.by}, `}for {ago(release.time)}
    </span>
  );
  return (
    <Section heading="Release in progress" beside={beside}>
      <ol class="steps">
        {commit && (
          <Step
            title="Commit"
            state={isPreparing ? 'starting' : 'done'}
            detail={<code>{shortCommit(commit)}</code>}
          >
            {isPreparing && follower && <JobLog job={follower} />}
          </Step>
        )}
        {build && (
          <Step title="Build" detail={sentence(build.reason) || <>for {ago(build.created)}</>}>
            {/* The output goes to whoever runs the build, and not into the log of the build's job. */}
            {commit && follower ? (
              <JobLog job={follower} />
            ) : (
              <p class="soft">Its output is in the terminal that has started it.</p>
            )}
          </Step>
        )}
        {rehearsal && <Rehearsal owner={stack.owner} rehearsal={rehearsal} />}
        {commit && following?.source.rehearse && build && !rehearsal && (
          <Step title="Rehearsal" state="todo" />
        )}
        {isRolling ? <Release stack={stack} /> : commit && <Step title="Release" state="todo" />}
      </ol>
      {canAbort && <RollBackButton stack={stack} />}
    </Section>
  );
}

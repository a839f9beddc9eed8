// The history of a stack. Each release opens to show what it has changed.
import { useState } from 'preact/hooks';
import { mayChange, usePolled } from '../../api';
import { useAddress } from '../../lib/address';
import { ago, at, duration, sentence } from '../../lib/format';
import { JobDiffs } from '../../parts/diff';
import { StateWord } from '../../parts/state';
import { Note, Placeholder, Section } from '../../ui';
import { Sentences } from './notes';
import { RollBackButton } from './rollback';
import SourceDiff from './source-diff';
import { type Release, type Stack, currentRelease, pathTo, shortCommit } from './stack';

/** The states of releases whose glyph has another name. */
const LOOKS: Partial<Record<string, string>> = {
  running: 'updating',
  rolled_back: 'failed',
  superseded: 'stopped',
};

interface ReleaseProps {
  stack: Stack;
  release: Release;
}

function ChangedJobs({ stack, release: { release } }: ReleaseProps) {
  const { data, error } = usePolled('/v1/stacks/{owner}/{name}/releases/{release}/diff', {
    path: { ...pathTo(stack), release },
    intervalMs: 60_000,
  });
  if (!data) return <Placeholder error={error} rows={2} />;
  const notes = data.notes ?? [];
  if (data.jobs.length === 0) return <Note>{sentence(notes[0] ?? 'no service has changed')}</Note>;
  return <JobDiffs jobs={data.jobs} />;
}

function Details({ stack, release }: ReleaseProps) {
  const { time, ended, state, failure, explanation, has_source } = release;
  const number = release.release;
  const before = stack.releases.find((other) => other.release === number - 1);
  const showsFiles = mayChange(stack.owner) && has_source && (before || number === 1);
  return (
    <div class="details">
      <p class="soft">
        Began at {at(time)}
        {ended && `, and took ${duration(Date.parse(ended) - Date.parse(time))}`}.
      </p>
      {state === 'done' && number !== currentRelease(stack) && <RollBackButton stack={stack} to={release} />}
      {failure && <Sentences list={explanation} />}
      <h3>{number > 1 ? `Services, compared with release ${number - 1}` : 'Services'}</h3>
      <ChangedJobs stack={stack} release={release} />
      {showsFiles && (
        <>
          <h3>Compose files</h3>
          <SourceDiff stack={stack} from={before?.has_source ? before.release : undefined} to={number} />
        </>
      )}
    </div>
  );
}

function Row({ stack, release }: ReleaseProps) {
  const { query } = useAddress();
  const { state, message, summary, commit, by, time } = release;
  const [isOpen, setOpen] = useState(query.release === String(release.release));
  return (
    <li>
      <button type="button" class="toggle" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        <b>Release {release.release}</b>{' '}
        <StateWord state={state.replace('_', ' ')} look={LOOKS[state] ?? state} />{' '}
        <span class="about-it">
          {release.release === currentRelease(stack) && <span class="tag">current</span>} {message}{' '}
          <span class="soft">{summary}</span>
        </span>{' '}
        <span class="who soft">
          {commit && <code title={commit}>{shortCommit(commit)}</code>} {by && <span>{by}</span>}{' '}
          <span>{ago(time)} ago</span>
        </span>
      </button>
      {isOpen && <Details stack={stack} release={release} />}
    </li>
  );
}

export default function Releases({ stack }: { stack: Stack }) {
  return (
    <Section heading="History" beside={<span class="more">newest first</span>}>
      {stack.releases.length === 0 && <Note>The stack has no release yet.</Note>}
      <ol class="releases">
        {stack.releases.map((release) => (
          <Row key={release.release} stack={stack} release={release} />
        ))}
      </ol>
    </Section>
  );
}

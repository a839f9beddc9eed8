// The git repository that a stack follows, and the previews of its branches.
import type { Schema } from '../../api';
import { link } from '../../lib/address';
import { ago, duration, printable, sentence } from '../../lib/format';
import { StateWord } from '../../parts/state';
import { AddressLink, Command, Facts, Note, Section, Table } from '../../ui';
import { type Stack, shortCommit } from './stack';

type Following = Schema<'Following'>;

function Commit({ tried }: { tried?: Following['tried'] }) {
  if (!tried) return <span class="soft">none yet</span>;
  const { commit, outcome } = tried;
  const [state, look] =
    outcome === 'running'
      ? ['being released', 'starting']
      : 'failed' in outcome
        ? ['failed', 'failed']
        : ['released', 'done'];
  return (
    <span class="addresses">
      <code title={commit}>{shortCommit(commit)}</code>
      <StateWord state={state} look={look} />
    </span>
  );
}

function keptChanges({ tried }: Following): string[] {
  const outcome = tried?.outcome;
  return typeof outcome === 'object' && 'released' in outcome ? outcome.released.kept_changes : [];
}

function Checks({ following: { checked_ms, trouble, source } }: { following: Following }) {
  if (trouble) {
    return (
      <span class="bad">
        Failing for {ago(trouble.since_ms)}. {sentence(printable(trouble.text))}
      </span>
    );
  }
  return (
    <>
      {checked_ms ? <>{ago(checked_ms)} ago</> : 'not yet'}
      <span class="soft">, every {duration(source.every_ms)}</span>
    </>
  );
}

export function Repository({ stack }: { stack: Stack }) {
  const following = stack.git?.following;
  if (!following) return null;
  const { source, public_key, tried, checked_ms, trouble } = following;
  const { follower } = stack.activity;
  const log = follower && (
    <a class="more" href={link.task({ ...follower, index: 0 })}>
      its log
    </a>
  );
  const key = public_key && (
    <>
      <Command plain text={public_key} label="the deploy key" />
      {(!checked_ms || trouble) && <p>Add it to the repository as a read-only key.</p>}
    </>
  );
  return (
    <Section heading="Repository" beside={log}>
      <Facts
        list={[
          ['URL', <AddressLink address={source.url} />],
          ['Branch', source.branch ? <code>{source.branch}</code> : 'the default branch'],
          ['Files', source.files.length > 0 && <code>{source.files.join(', ')}</code>],
          ['Commit', <Commit tried={tried} />],
          ['Kept changes', keptChanges(following).join('; ')],
          ['Checked', <Checks following={following} />],
          ['Rehearsal', source.rehearse && 'before each release'],
          ['Deploy key', key],
        ]}
      />
    </Section>
  );
}

export function Previews({ stack: { owner, git } }: { stack: Stack }) {
  const pattern = git?.following?.source.previews?.pattern;
  if (!git || !pattern) return null;
  const waiting = git.following?.without_preview ?? [];
  return (
    <Section heading="Previews" beside={<code class="soft">{pattern}</code>}>
      {git.previews.length === 0 ? (
        <Note>No branch has a preview.</Note>
      ) : (
        <Table
          rows={git.previews}
          keyOf={({ stack }) => stack}
          columns={[
            {
              head: 'Branch',
              cell: ({ stack, branch }) => (
                <a class="mono" href={link.stack({ owner, name: stack })}>
                  {branch}
                </a>
              ),
            },
            { head: 'Commit', cell: ({ following }) => <Commit tried={following?.tried} /> },
            { head: 'Address', cell: ({ host }) => <AddressLink address={`https://${host}`} /> },
          ]}
        />
      )}
      {waiting.length > 0 && <Note>These branches wait for a preview: {waiting.join(', ')}.</Note>}
    </Section>
  );
}

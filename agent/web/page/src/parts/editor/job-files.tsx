// Deploys pasted job files, and edits a job, or a stack that has no Compose file.
import { useRef, useState } from 'preact/hooks';
import { type Schema, ask, post, usePolled } from '../../api';
import { useDraft } from '../../lib/draft';
import { sentence } from '../../lib/format';
import { NameLink, Note, Placeholder, Section } from '../../ui';
import { useCheck } from './check';
import { Conflict, useFilesDraft } from './draft';
import { FilesEditor } from './files';
import { PlanForm } from './plan';

/** The cell writes the text anew for each request. A preview notices a change earlier. */
const POLL_INTERVAL_MS = 60_000;
const PATH = 'Definition';
const EXAMPLE = 'name = "web"\n\n[task]\nimage = "nginx"';
const NOTHING: Schema<'EditorText'> = { text: '', read: {} };

export interface Target {
  kind: 'job' | 'stack';
  owner: string;
  name: string;
}

const draftKey = (target?: Target) => (target ? `${target.kind} ${target.owner}/${target.name}` : 'new jobs');

function outcome({ version, was, changed, chosen_ports: ports = [] }: Schema<'Submitted'>): string {
  const effect = was == null ? 'was created' : 'was changed';
  const published = ports.length > 0 ? `, and publishes ${ports.join(' ')}` : '';
  return `${changed ? effect : 'is unchanged'} (v${version})${published}`;
}

function Applied({ jobs, notes = [] }: Schema<'SubmittedAll'>) {
  return (
    <Section heading="Applied">
      <div role="alert">
        <ul class="job-diffs">
          {jobs.map((job) => (
            <li key={job.name}>
              <NameLink of={job} /> <span class="soft">{outcome(job)}</span>
            </li>
          ))}
        </ul>
        {notes.map((text) => (
          <Note>{sentence(text)}</Note>
        ))}
      </div>
    </Section>
  );
}

function Editing({ target, current }: { target?: Target; current: Schema<'EditorText'> }) {
  const files = [{ path: PATH, text: current.text }];
  const draft = useFilesDraft(draftKey(target), { read: current.read, files });
  const [submitted, setSubmitted] = useState<Schema<'SubmittedAll'>>();
  const { theirs } = draft;
  const [{ text }] = draft.files;
  const edit = { text, owner: target?.owner, stack: target?.kind === 'stack' ? target.name : undefined };
  const check = useCheck(
    text.trim() && !theirs && !submitted ? { ...edit, read: draft.base.read } : null,
    (body, signal) => ask('/v1/editor/preview', { body, signal }),
  );

  async function apply({ read }: Schema<'EditorPreview'>) {
    setSubmitted(await post('/v1/editor/apply', { body: { ...edit, read } }));
    draft.discard();
  }

  if (submitted) return <Applied {...submitted} />;
  const conflict = theirs && (
    <Conflict draft={draft} theirs={theirs}>
      Somebody has {current.text ? 'changed' : 'removed'} the {target?.kind}.
    </Conflict>
  );
  return (
    <FilesEditor
      files={draft.files}
      language="toml"
      example={EXAMPLE}
      onEdit={draft.edit}
      check={check}
      idle={theirs ? 'Choose first how to continue.' : 'Paste a job file to see what would change.'}
      before={conflict}
    >
      <PlanForm
        key={JSON.stringify(draft.base.read)}
        check={check}
        submit="Apply"
        onSubmit={apply}
        onDiscard={draft.changed.length > 0 ? draft.discard : undefined}
      />
    </FilesEditor>
  );
}

export const NewJobs = () => <Editing current={NOTHING} />;

export function JobFiles({ target }: { target: Target }) {
  const { kind, owner, name } = target;
  const route = kind === 'job' ? '/v1/editor/jobs/{owner}/{name}' : '/v1/editor/stacks/{owner}/{name}';
  const { data, error } = usePolled(route, { path: { owner, name }, intervalMs: POLL_INTERVAL_MS });
  const [hadDraft] = useDraft(draftKey(target));
  const wasOpen = useRef(false);
  // The draft of a job that was removed stays within reach.
  const isRemoved = error?.code === 'not_found' && (hadDraft || wasOpen.current);
  const current = data ?? (isRemoved ? NOTHING : undefined);
  if (current) wasOpen.current = true;
  return current ? <Editing target={target} current={current} /> : <Placeholder error={error} />;
}

// Edits the Compose files of a stack, and releases them.
import { type Schema, mayChange, usePolled } from '../../api';
import { useDraft } from '../../lib/draft';
import { FileDiffs } from '../../parts/diff';
import { Conflict, useFilesDraft } from '../../parts/editor/draft';
import { FilesEditor } from '../../parts/editor/files';
import { JobFiles } from '../../parts/editor/job-files';
import { MessageInput, PlanForm } from '../../parts/editor/plan';
import { type StackName, release, usePlan } from '../../parts/editor/release';
import { MissingSection, filledIn, useValues } from '../../parts/editor/values';
import { Note, Placeholder } from '../../ui';

function ComposeFiles({ stack, source }: { stack: StackName; source: Schema<'StackSource'> }) {
  const key = `compose ${stack.owner}/${stack.name}`;
  const draft = useFilesDraft(key, { read: source.read, files: source.files });
  const [message, setMessage] = useDraft<string>(`${key} message`);
  const values = useValues(key);
  const { base, changed, theirs } = draft;
  const isChanged = changed.length > 0;
  const files = Object.fromEntries(changed.map(({ path, text }) => [path, text]));
  const change = { files, set: filledIn(values), read: base.read };
  const check = usePlan(stack, isChanged && !theirs ? change : null);

  function discard() {
    draft.discard();
    setMessage(undefined);
    values.clear();
  }

  async function submit() {
    await release(stack, { ...change, message });
    discard();
  }

  const before = (
    <>
      {theirs && (
        <Conflict draft={draft} theirs={theirs}>
          You began with release {base.read}, and the latest release is now {theirs.read}.
        </Conflict>
      )}
      {isChanged && <MissingSection missing={check.data?.missing} values={values} />}
    </>
  );
  return (
    <FilesEditor
      files={draft.files}
      language="yaml"
      onEdit={draft.edit}
      check={check}
      idle={
        theirs ? 'Choose first how to continue.' : `Edit ${draft.files[0].path} to see what would change.`
      }
      before={before}
    >
      {isChanged && (
        <details class="editor-changes">
          <summary>Your changes</summary>
          <FileDiffs before={base.files} after={draft.files} />
        </details>
      )}
      <PlanForm check={check} submit="Release" onSubmit={submit} onDiscard={isChanged ? discard : undefined}>
        <MessageInput value={message} onChange={setMessage} />
      </PlanForm>
    </FilesEditor>
  );
}

export default function ComposeTab({ stack }: { stack: StackName }) {
  const { owner, name } = stack;
  const isAllowed = mayChange(owner);
  const input = isAllowed ? { path: { owner, name } } : null;
  const { data: source, error } = usePolled('/v1/stacks/{owner}/{name}/source', input);
  if (!isAllowed) return <Note>Only users who may change this stack can read its Compose files.</Note>;
  if (!source) return <Placeholder error={error} />;
  if (source.files.length > 0) return <ComposeFiles stack={stack} source={source} />;
  return (
    <>
      <p class="soft editor-lead">
        The cell has no Compose file of this stack, so you edit its job files. Hidden values stay as they are.
      </p>
      <JobFiles target={{ kind: 'stack', owner, name }} />
    </>
  );
}

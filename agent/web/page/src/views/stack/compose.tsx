// Edits the Compose files of a stack, and releases them.
import { type Schema, mayChange, usePolled } from '../../api';
import { useDraft } from '../../lib/draft';
import { FileDiffs } from '../../parts/diff';
import { Conflict, type FilesDraft, useFilesDraft } from '../../parts/editor/draft';
import { FilesEditor } from '../../parts/editor/files';
import { JobFiles } from '../../parts/editor/job-files';
import { MessageInput, PlanForm } from '../../parts/editor/plan';
import { type StackName, release, usePlan } from '../../parts/editor/release';
import { MissingSection, filledIn, useValues } from '../../parts/editor/values';
import { Button, Note, Placeholder } from '../../ui';

const ROUTE = '/v1/stacks/{owner}/{name}/source';

/** After a failed release, the stack has its earlier files again. The user can correct their edit without retyping it. */
function UndoneFiles({ stack: { owner, name }, draft }: { stack: StackName; draft: FilesDraft<number> }) {
  const { read, files } = draft.base;
  const { data: latest } = usePolled(ROUTE, { path: { owner, name }, query: { release: read } });
  const restored = files.map((file) => latest?.files.find(({ path }) => path === file.path) ?? file);
  if (restored.every(({ text }, i) => text === files[i].text)) return null;
  return (
    <div class="stack">
      <p class="soft">The stack is not on release {read}, whose files differ from these.</p>
      <Button onClick={() => draft.rebase(restored)}>Edit the files of release {read}</Button>
    </div>
  );
}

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
  const changes = (
    <details class="editor-changes">
      <summary>Your changes</summary>
      <FileDiffs before={base.files} after={draft.files} />
    </details>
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
      below={isChanged ? changes : <UndoneFiles stack={stack} draft={draft} />}
    >
      <PlanForm
        key={base.read}
        check={check}
        submit="Release"
        onSubmit={submit}
        onDiscard={isChanged ? discard : undefined}
      >
        <MessageInput value={message} onChange={setMessage} />
      </PlanForm>
    </FilesEditor>
  );
}

export default function ComposeTab({ stack }: { stack: StackName }) {
  const { owner, name } = stack;
  const isAllowed = mayChange(owner);
  const input = isAllowed ? { path: { owner, name } } : null;
  const { data: source, error } = usePolled(ROUTE, input);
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

// Creates a stack from a pasted Compose file, or from a git repository.
import { currentUser, mayChange } from '../api';
import { type ViewProps, link } from '../lib/address';
import { useDraft } from '../lib/draft';
import { FilesEditor } from '../parts/editor/files';
import { PlanForm } from '../parts/editor/plan';
import { release, usePlan } from '../parts/editor/release';
import { MissingSection, filledIn, useValues } from '../parts/editor/values';
import { Empty, Tabs, TextInput, Title } from '../ui';
import { FollowForm } from './stack/follow';

const PATH = 'compose.yaml';
const EXAMPLE = 'name: shop\nservices:\n  web:\n    image: nginx\n    ports: ["8080:80"]';

/** The name that `covey up` would give the stack, if the file has a literal `name`. */
function suggestedName(text: string): string {
  const written = /^name: *["']?([\w .-]+)["']? *(?:#.*)?$/m.exec(text)?.[1] ?? '';
  const words = written.toLowerCase().match(/[a-z\d]+/g) ?? [];
  return words.join('-').replace(/^(?=\d)/, 'app-');
}

function FromCompose() {
  const [text = '', setText] = useDraft<string>('new stack');
  const [typedName, setTypedName] = useDraft<string>('new stack name');
  const values = useValues('new stack');
  const name = typedName ?? suggestedName(text);
  const stack = { owner: currentUser(), name: name.trim() };
  const change = { files: { [PATH]: text }, set: filledIn(values), read: 0 };
  // In the path of a request, a name of dots would select another route.
  const check = usePlan(stack, text.trim() && /\w/.test(name) ? change : null);

  function discard() {
    setText(undefined);
    setTypedName(undefined);
    values.clear();
  }

  async function create() {
    await release(stack, change);
    discard();
  }

  const before = (
    <>
      <div class="stack-name">
        <TextInput
          label="Name"
          hint="Lowercase letters, digits and hyphens."
          value={name}
          onChange={setTypedName}
        />
      </div>
      <MissingSection missing={check.data?.missing} values={values} />
    </>
  );
  return (
    <FilesEditor
      files={[{ path: PATH, text }]}
      language="yaml"
      example={EXAMPLE}
      onEdit={(_, edited) => setText(edited || undefined)}
      check={check}
      idle={`${text.trim() ? 'Name the stack' : 'Paste a Compose file'} to see what would start.`}
      before={before}
    >
      <PlanForm check={check} submit="Create" onSubmit={create} onDiscard={text ? discard : undefined} />
    </FilesEditor>
  );
}

export default function NewStackView({ query }: ViewProps) {
  if (!mayChange(currentUser())) return <Empty heading="New stack" lead="You may not create stacks." />;
  const isGit = query.from === 'git';
  const lead = (
    <>
      To deploy job files, use{' '}
      <a class="quiet" href={link.page('deploy')}>
        the editor for job files
      </a>
      .
    </>
  );
  const tabs = [
    { href: link.page('new'), title: 'From a Compose file', isCurrent: !isGit },
    { href: link.page('new', { from: 'git' }), title: 'From a git URL', isCurrent: isGit },
  ];
  return (
    <>
      <Title heading="New stack" lead={lead} />
      <Tabs label="Source of the stack" tabs={tabs} />
      {isGit ? <FollowForm /> : <FromCompose />}
    </>
  );
}

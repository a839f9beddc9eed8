// Deploys pasted job files (`#/deploy`), and edits a job or a stack (`#/edit/KIND/OWNER/NAME`).
import { currentUser, mayChange } from '../api';
import { type ViewProps, link } from '../lib/address';
import { nameOf } from '../lib/names';
import { JobFiles, NewJobs } from '../parts/editor/job-files';
import { Empty, Title } from '../ui';
import ComposeTab from './stack/compose';

function Deploy() {
  if (!mayChange(currentUser())) return <Empty heading="Deploy" lead="You may not create jobs." />;
  const lead = (
    <>
      Paste one or several job files. They cannot use local files. For a Compose file, create a{' '}
      <a class="quiet" href={link.page('new')}>
        new stack
      </a>
      .
    </>
  );
  return (
    <>
      <Title heading="Deploy" lead={lead} />
      <NewJobs />
    </>
  );
}

export default function EditorView({ args }: ViewProps) {
  if (args.length === 0) return <Deploy />;
  const [, owner, name] = args;
  const kind = args[0] === 'stack' ? 'stack' : 'job';
  const heading = (
    <>
      Edit {kind} <span class="mono">{nameOf({ owner, name })}</span>
    </>
  );
  if (!mayChange(owner)) return <Empty heading={heading} lead={`You may not change this ${kind}.`} />;
  return (
    <>
      <Title
        heading={heading}
        lead={kind === 'job' && 'Hidden values stay as they are unless you replace them.'}
      />
      {kind === 'job' ? <JobFiles target={{ kind, owner, name }} /> : <ComposeTab stack={{ owner, name }} />}
    </>
  );
}

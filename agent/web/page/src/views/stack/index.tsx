// One stack: its heading and its tabs.
import type { ComponentChildren } from 'preact';
import { mayChange, mayRead, useLive } from '../../api';
import { type ViewProps, link } from '../../lib/address';
import { nameOf } from '../../lib/names';
import { OperationNotice } from '../../parts/operations';
import { Empty, ErrorBoundary, ErrorNote, ErrorText, Note, Placeholder, Tabs, lazy } from '../../ui';
import { Heading } from './heading';
import { Logs } from './logs';
import { Overview } from './overview';
import { type Stack, type StackName, pathTo } from './stack';
import '../../css/stack.css';

const Releases = lazy(() => import('./releases'));
const Compose = lazy(() => import('./compose'));
const Variables = lazy(() => import('./variables'));
const Backups = lazy(() => import('./backups'));
const Settings = lazy(() => import('./settings'));

interface Tab {
  /** The last segment of its address. */
  name?: string;
  title: string;
  isAllowed: (owner: string) => boolean;
  draw: (stack: Stack) => ComponentChildren;
}

const TABS: Tab[] = [
  { title: 'Overview', isAllowed: mayRead, draw: (stack) => <Overview stack={stack} /> },
  { name: 'logs', title: 'Logs', isAllowed: mayRead, draw: (stack) => <Logs stack={stack} /> },
  { name: 'releases', title: 'Releases', isAllowed: mayRead, draw: (stack) => <Releases stack={stack} /> },
  {
    name: 'compose',
    title: 'Compose file',
    isAllowed: mayChange,
    draw: (stack) => <Compose stack={pathTo(stack)} />,
  },
  {
    name: 'variables',
    title: 'Variables',
    isAllowed: mayChange,
    draw: (stack) => <Variables stack={pathTo(stack)} />,
  },
  {
    name: 'backups',
    title: 'Backups',
    isAllowed: mayRead,
    draw: (stack) => <Backups stack={pathTo(stack)} jobs={stack.services.map(pathTo)} />,
  },
  { name: 'settings', title: 'Settings', isAllowed: mayChange, draw: (stack) => <Settings stack={stack} /> },
];

function Unavailable({ stack, why }: { stack: StackName; why: ComponentChildren }) {
  return (
    <Empty heading={<span class="mono">{nameOf(stack)}</span>} lead={why}>
      <div class="buttons">
        <a class="button" href={link.page('stacks')}>
          All stacks
        </a>
        <a class="button" href={link.page('jobs')}>
          All jobs
        </a>
      </div>
    </Empty>
  );
}

export default function StackView({ args: [owner, name, tabName] }: ViewProps) {
  const path = { owner, name };
  const { data: stack, error } = useLive(
    '/v1/summary/stacks/{owner}/{name}',
    mayRead(owner) ? { path } : null,
  );
  if (!mayRead(owner))
    return <Unavailable stack={path} why={`This stack belongs to ${owner}, and you may not read it.`} />;
  if (!stack) return error ? <Unavailable stack={path} why={<ErrorText error={error} />} /> : <Placeholder />;
  const allowed = TABS.filter((tab) => tab.isAllowed(owner));
  const current = allowed.find((tab) => tab.name === tabName);
  const tabs = allowed.map((tab) => ({
    href: link.stack(path, tab.name),
    title: tab.title,
    isCurrent: tab === current,
  }));
  return (
    <div class="stack-view">
      <Heading stack={stack} />
      {error?.code !== 'no_agent' && <ErrorNote error={error} />}
      {stack.operations?.map((operation) => (
        <OperationNotice key={operation.id} operation={operation} />
      ))}
      <Tabs label="Parts of the stack" tabs={tabs} />
      <ErrorBoundary key={tabName}>
        {current ? current.draw(stack) : <Note>This part does not exist, or you may not use it.</Note>}
      </ErrorBoundary>
    </div>
  );
}

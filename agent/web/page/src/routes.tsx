// The table of views. All but the first are loaded on demand.
import type { ComponentType } from 'preact';
import { type ViewProps, useAddress } from './lib/address';
import { Empty, ErrorBoundary, lazy } from './ui';
import CellView from './views/cell';

const view = lazy<ViewProps>;
const EditorView = view(() => import('./views/editor'));
const StackView = view(() => import('./views/stack'));

/** By the pattern of their address. */
const VIEWS = new Map<string, ComponentType<ViewProps>>([
  ['cell', CellView],
  ['stacks', view(() => import('./views/stacks'))],
  ['stack/*/*', StackView],
  ['stack/*/*/*', StackView],
  ['new', view(() => import('./views/new-stack'))],
  ['jobs', view(() => import('./views/jobs'))],
  ['job/*/*', view(() => import('./views/job'))],
  ['task/*/*/*', view(() => import('./views/task'))],
  ['deploy', EditorView],
  ['edit/*/*/*', EditorView],
  ['nodes', view(() => import('./views/nodes'))],
  ['node/*', view(() => import('./views/node'))],
  ['volumes', view(() => import('./views/volumes'))],
  ['volume/*/*/*', view(() => import('./views/volume'))],
  ['secrets', view(() => import('./views/secrets'))],
  ['domains', view(() => import('./views/domains'))],
  ['users', view(() => import('./views/users'))],
  ['tokens', view(() => import('./views/tokens'))],
  ['account', view(() => import('./views/account'))],
  ['events', view(() => import('./views/events'))],
  ['usage', view(() => import('./views/usage'))],
  ['sql', view(() => import('./views/sql'))],
  ['updates', view(() => import('./views/updates'))],
]);

/** The view that the address names. */
export function CurrentView() {
  const { view, args, query } = useAddress();
  const View = VIEWS.get(view + '/*'.repeat(args.length));
  if (!View)
    return <Empty heading="There is no such page" lead="Search finds stacks, jobs, tasks and nodes." />;
  // Each item starts with new state, but the tabs of a stack share theirs.
  const item = view === 'stack' ? args.slice(0, 2) : args;
  return (
    <ErrorBoundary key={[view, ...item].join('/')}>
      <View args={args} query={query} />
    </ErrorBoundary>
  );
}

// Plans and releases a change of a stack's files or variables.
import { type Input, ask, post } from '../../api';
import { link, navigate } from '../../lib/address';
import { sentence } from '../../lib/format';
import { toast } from '../../ui';
import { useCheck } from './check';

export interface StackName {
  owner: string;
  name: string;
}

export type Change = NonNullable<Input<'post', '/v1/stacks/{owner}/{name}/change'>['body']>;

/** With the change null, nothing is planned. */
export function usePlan({ owner, name }: StackName, change: Change | null) {
  return useCheck(change && { path: { owner, name }, body: change }, (input, signal) =>
    ask('/v1/stacks/{owner}/{name}/plan', { ...input, signal }),
  );
}

/** Makes the change. If that begins a release, goes on to the overview, which shows its progress. */
export async function release({ owner, name }: StackName, change: Change) {
  const from = location.hash;
  const done = await post('/v1/stacks/{owner}/{name}/change', { path: { owner, name }, body: change });
  if (!done.release) return toast(sentence(done.notes?.[0] ?? 'the change is stored'));
  toast(`Release ${done.release.number} of ${name} has begun`);
  // The user may have gone to another view while the cell looked up the images.
  if (location.hash === from) navigate(link.stack({ owner, name }));
}

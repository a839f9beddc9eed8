// How the Compose files of two releases differ.
import { usePolled } from '../../api';
import { FileDiffs } from '../../parts/diff';
import { Placeholder } from '../../ui';
import { type StackName, pathTo } from './stack';

/** The files of a release never change. */
const INTERVAL_MS = 3_600_000;

function useSource(stack: StackName, release?: number) {
  const input = { path: pathTo(stack), query: { release }, intervalMs: INTERVAL_MS };
  return usePolled('/v1/stacks/{owner}/{name}/source', release ? input : null);
}

/** Without `from`, all files are new. */
export default function SourceDiff({ stack, from, to }: { stack: StackName; from?: number; to: number }) {
  const before = useSource(stack, from);
  const after = useSource(stack, to);
  if (!after.data || (from && !before.data))
    return <Placeholder error={after.error ?? before.error} rows={2} />;
  return <FileDiffs before={before.data?.files ?? []} after={after.data.files} />;
}

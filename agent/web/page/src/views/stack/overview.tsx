// The first tab of a stack. What needs attention comes first.
import { UsageSection } from '../../parts/graph';
import { Problems } from '../../parts/problems';
import { Columns } from '../../ui';
import { Dependencies } from './dependencies';
import { FailedCommit, FailedRelease, otherProblems } from './failure';
import { LatestLines } from './logs';
import { Progress } from './progress';
import { Previews, Repository } from './repository';
import { Services } from './services';
import type { Stack } from './stack';

export function Overview({ stack }: { stack: Stack }) {
  const { owner, services } = stack;
  const problems = otherProblems(stack);
  const hasServices = services.length > 0;
  const aside = (
    <>
      <Dependencies stack={stack} />
      <Repository stack={stack} />
      <UsageSection owner={owner} jobs={services.map(({ name }) => name)} />
    </>
  );
  return (
    <>
      <FailedRelease stack={stack} />
      <FailedCommit stack={stack} />
      {problems.length > 0 && (
        <section>
          <Problems problems={problems} />
        </section>
      )}
      <Progress stack={stack} />
      {hasServices ? (
        <Columns aside={aside}>
          <Services stack={stack} />
          <Previews stack={stack} />
          <LatestLines stack={stack} />
        </Columns>
      ) : (
        <>
          <Repository stack={stack} />
          <Previews stack={stack} />
        </>
      )}
    </>
  );
}

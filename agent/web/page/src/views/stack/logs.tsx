// The merged log of a stack's services.
import { link, useAddress } from '../../lib/address';
import { MergedLog } from '../../parts/log';
import { Section } from '../../ui';
import { type Stack, logTasks } from './stack';

/** The parameter `service` of the address selects one service. */
export function Logs({ stack }: { stack: Stack }) {
  const { query } = useAddress();
  const chosen = stack.services.find(({ service }) => service === query.service);
  return (
    <div class="whole-log">
      <MergedLog heading="Log" tasks={logTasks(chosen ? [chosen] : stack.services)}>
        {chosen && (
          <p class="soft note">
            Only <code>{chosen.service}</code> is shown.{' '}
            <a class="quiet" href={link.with({ service: null })}>
              Show all services
            </a>
          </p>
        )}
      </MergedLog>
    </div>
  );
}

export function LatestLines({ stack }: { stack: Stack }) {
  const more = (
    <a class="more" href={link.stack(stack, 'logs')}>
      search and filter
    </a>
  );
  return (
    <Section heading="Latest lines" beside={more}>
      <div class="latest-lines">
        <MergedLog tasks={logTasks(stack.services)} />
      </div>
    </Section>
  );
}

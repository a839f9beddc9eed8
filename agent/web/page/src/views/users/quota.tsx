// How much of a quota its owner uses.
import type { Schema } from '../../api';
import { useNow } from '../../lib/clock';
import { CPU, amountText, grouped, size, until } from '../../lib/format';
import { Meter } from '../../parts/state';
import { classes } from '../../ui';

function quantity(resource: string, value: number): string {
  if (resource === CPU.key) return amountText(CPU, value);
  return resource.endsWith('_bytes') ? size(value) : grouped(value);
}

function Expiry({ time }: { time: string }) {
  return Date.parse(time) > useNow() ? <>, expires in {until(time)}</> : <span class="bad">, expired</span>;
}

function QuotaLine({ resource, used, limit }: { resource: string; used: number; limit: number }) {
  return (
    <div class="quota">
      <span class="soft">{resource.replace(/_(milli|bytes)$/, '')}</span>
      <Meter used={used} whole={limit} />
      <span class={classes(used >= limit && 'wait')}>
        {quantity(resource, used)} of {quantity(resource, limit)}
      </span>
    </div>
  );
}

export function BandQuota({ quota }: { quota: Schema<'Quota'> }) {
  return (
    <>
      <p>
        {quota.band}
        {quota.until && <Expiry time={quota.until} />}
      </p>
      {Object.entries(quota.limits).map(([resource, limit]) => (
        <QuotaLine key={resource} resource={resource} used={quota.used[resource] ?? 0} limit={limit} />
      ))}
    </>
  );
}

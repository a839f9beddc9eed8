// Users with their rights, and how much of its quota each owner uses.
import { CPU, amountText, clock, grouped, size, until } from '../lib/format.js';
import { html } from '../lib/html.js';
import { inventory, listOf } from '../parts/inventory.js';
import { tags } from '../parts/layout.js';

function quantity(resource, value) {
  if (resource === CPU.key) return amountText(CPU, value);
  return resource.endsWith('_bytes') ? size(value) : grouped(value);
}

function quotaLine(resource, used, limit) {
  const share = Math.min(100, (100 * used) / (limit || 1));
  return html`<div class="quota"><span class="soft">${resource.replace(/_(milli|bytes)$/, '')}</span>
    <svg class="meter" aria-hidden="true"><rect class="track" width="100%" y="3" height="4"/>
      <rect class="used" width="${share.toFixed(1)}%" y="1" height="8"/></svg>
    <span class="${used >= limit && 'wait'}">${quantity(resource, used)} of ${quantity(resource, limit)}</span></div>`;
}

function expiry(time) {
  return Date.parse(time) > clock.now ? html`expires in ${until(time)}` : html`<span class="bad">expired</span>`;
}

const bandQuota = quota => html`<p>${quota.band}${quota.until && html`, ${expiry(quota.until)}`}</p>
  ${Object.entries(quota.limits).map(([resource, limit]) => quotaLine(resource, quota.used[resource] ?? 0, limit))}`;

/** A team, or a user who has not logged in yet, can have a quota too. */
function owners(users, quotas) {
  const byName = new Map(users.map(user => [user.name, user]));
  const byOwner = Map.groupBy(quotas, quota => quota.owner);
  return [...new Set([...byName.keys(), ...byOwner.keys()])].sort()
    .map(name => ({ name, ...byName.get(name), quotas: byOwner.get(name) }));
}

export function usersView() {
  const users = listOf('users');
  const quotas = listOf('quotas');
  const data = users.data && quotas.data && { ...users.data, items: owners(users.data.items, quotas.data.items) };
  return inventory({
    heading: 'Users',
    lead: 'A quota limits what the tasks of an owner may request in a band.',
    list: { data, error: users.error ?? quotas.error },
    empty: 'Nobody has logged in yet. Add a user to get a login command.',
    example: 'covey user add ann',
    heads: ['User', 'Role', 'Grants', 'Quota'],
    key: user => user.name,
    cells: user => [
      html`<code>${user.name}</code>`,
      user.role ?? html`<span class="faint">no login</span>`,
      tags(user.grants ?? []),
      user.quotas?.map(bandQuota),
    ],
  });
}

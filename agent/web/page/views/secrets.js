// The names of secrets, and the jobs that need them. The API has no route that returns a value.
import { nameOf } from '../data/commands.js';
import { ago } from '../lib/format.js';
import { html } from '../lib/html.js';
import { inventory, listOf } from '../parts/inventory.js';
import { nameLink } from '../parts/layout.js';

const cells = ({ owner, name, version, lost, set, by, jobs }) => [
  html`<code>${nameOf({ owner, name })}</code>`,
  html`v${version} ${lost && html`<span class="bad">is lost: set the secret again</span>`}`,
  html`${ago(set)} ago by ${by ?? 'covey'}`,
  jobs.length > 0 && jobs.map((job, i) => [i > 0 && ', ', nameLink({ owner, job })]),
];

export const secretsView = () => inventory({
  heading: 'Secrets',
  lead: 'Names only. The page cannot read the values.',
  list: listOf('secrets'),
  empty: 'No secrets yet.',
  example: 'covey secret set db-password',
  heads: ['Secret', 'Version', 'Set', 'Used by'],
  key: nameOf,
  cells,
});

// The domains of jobs, and the state of their certificates.
import { nameOf } from '../data/commands.js';
import { ago, clock, sentence, until } from '../lib/format.js';
import { html } from '../lib/html.js';
import { inventory, listOf } from '../parts/inventory.js';
import { addressLink, nameLink } from '../parts/layout.js';
import { stateWord } from '../parts/state.js';

const expiry = time => (Date.parse(time) > clock.now ? html`in ${until(time)}` : html`${ago(time)} ago`);

const cells = route => [
  addressLink(`${route.certificate === 'off' ? 'http' : 'https'}://${route.domain}${route.path}`),
  html`${nameLink(route)} ${route.stopped && stateWord('stopped')}`,
  html`${stateWord(route.certificate)}
    ${route.failure && html`<p class="soft">${sentence(route.failure)} ${sentence(route.hint)}</p>`}`,
  route.expires && expiry(route.expires),
];

export const domainsView = () => inventory({
  heading: 'Domains',
  lead: 'covey starts routing a domain as soon as it has a certificate, or at once if it uses plain HTTP.',
  list: listOf('domains'),
  empty: html`No domains yet. Add one to a job file: <code>domain = "app.example.org"</code>`,
  heads: ['Domain', 'Job', 'Certificate', 'Expires'],
  key: route => `${route.domain}${route.path} ${nameOf(route)}`,
  cells,
});

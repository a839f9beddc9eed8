// What a job is: its image, its addresses and its job file.
import { api } from '../data/api.js';
import { covey, mayRead, nameOf } from '../data/commands.js';
import { polled } from '../data/store.js';
import { printable } from '../lib/format.js';
import { html } from '../lib/html.js';
import { toToml } from '../lib/toml.js';
import { addressLink, command, facts, imageName, nameLink, placeholder, section } from './layout.js';
import { scheduleOf } from './state.js';

/** How the agent replaces the values of variables and the contents of files. */
const HIDDEN_VALUE = /"\(hidden: [^"]*\)"/g;

const addressList = (addresses = []) => addresses.length > 0
  && addresses.map(address => html`<div>${addressLink(address)}</div>`);

export function jobFacts(job) {
  const { owner, image, stack } = job;
  const schedule = scheduleOf(job);
  return html`<section class="about" data-key="about" aria-label="About">${facts([
    ['image', image && imageName(image)],
    ['count', job.scaling?.explanation.map(line => html`<div>${line}</div>`)],
    ['reachable at', addressList(job.urls)],
    ['in the cell', addressList(job.cell_addresses)],
    ['stack', stack && html`<code>${stack}</code>`],
    ['run of', schedule && nameLink({ owner, name: schedule })],
  ])}</section>`;
}

export function definitionSection(job) {
  if (!mayRead(job.owner)) return null;
  // The response lists every task, so it is requested again only when the job has changed.
  const { data, error } = polled(api(['jobs', job.owner, job.name]), Infinity, JSON.stringify(job.read));
  if (!data) return section('Definition', placeholder(error, 3));
  return data.document && section('Definition', html`
    <pre class="file definition" tabindex="0">${printable(toToml(data.document)).replace(HIDDEN_VALUE, '(hidden)')}</pre>
    <div class="fix">${command(covey('show', '--toml', nameOf(job)))}</div>`);
}

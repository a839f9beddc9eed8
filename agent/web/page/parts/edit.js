// The links to the editor.
import { refusal } from '../data/commands.js';
import { html } from '../lib/html.js';
import { url } from '../lib/route.js';

function editorLink(label, owner, segments) {
  const refused = refusal({ owner });
  if (refused) return html`<button class="button" disabled title="${refused}">${label}</button>`;
  return html`<a class="button" href="#${url(segments)}">${label}</a>`;
}

export const deployLink = owner => editorLink('Deploy', owner, ['deploy']);

/** The runs of a schedule cannot be edited. */
export const editLinks = ({ owner, name, labels }) => !name.includes('.') && html`<div class="buttons">
  ${editorLink('Edit', owner, ['edit', 'job', owner, name])}
  ${labels?.stack && editorLink('Edit stack', owner, ['edit', 'stack', owner, labels.stack])}</div>`;

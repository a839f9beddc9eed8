// Deploys a pasted job file or Compose file, and edits a job or a stack.
import { session } from '../data/api.js';
import { nameOf, refusal } from '../data/commands.js';
import { Draft } from '../data/draft.js';
import { sentence } from '../lib/format.js';
import { html, on } from '../lib/html.js';
import { afterRender, redraw } from '../lib/render.js';
import { forecast } from '../parts/forecast.js';
import { columns, errorText, nameLink, note, placeholder, section, title } from '../parts/layout.js';

const MIN_ROWS = 14;
const EXAMPLE = 'name: shop\nservices:\n  web:\n    image: nginx\n    ports: ["8080:80"]';
const LEADS = {
  new: 'Paste a job file or a Compose file. It cannot use local files or environment variables.',
  job: 'Hidden values stay as they are unless you replace them.',
  stack: 'Change its jobs here, or replace the text with a Compose file. Hidden values stay as they are.',
  source: 'This is the stack\'s main Compose file. To change its other files or to build images, use covey up.',
};

/** The open editor: its `address`, its `draft`, and at the end what was `submitted`. */
let editor = null;

const textBox = () => document.querySelector('.editor textarea');

function lineNumbers(count, errors) {
  const wrong = new Set(errors.map(({ line }) => line));
  return Array.from({ length: count }, (_, i) => (wrong.has(i + 1) ? html`<mark>${i + 1}</mark>\n` : `${i + 1}\n`));
}

function textSection(draft, refused) {
  const lines = draft.text.split('\n').length;
  const action = (name, label, isEnabled, isMain) => html`<button class="button ${isMain && 'main'}"
    data-editor="${name}" ${(!isEnabled || draft.busy) && 'disabled'}>${label}</button>`;
  return html`<section class="stack">
    <div class="editor"><div><pre aria-hidden="true">${lineNumbers(lines, draft.preview?.errors ?? [])}</pre>
      <textarea rows="${Math.max(MIN_ROWS, lines + 1)}" wrap="off" spellcheck="false" autocapitalize="off"
        autocorrect="off" aria-label="Definition" placeholder="${EXAMPLE}"></textarea></div></div>
    <div class="buttons">${!draft.storedFile && action('check', 'Preview', !refused, !draft.canBeApplied)}
      ${action('apply', 'Apply', !refused && draft.canBeApplied, draft.canBeApplied)}
      ${action('discard', 'Discard changes', draft.isChanged)}</div>
    ${refused && note(refused)}</section>`;
}

const diagnostic = (item, tone) => html`<p class="note ${tone}">
  ${item.line && html`<button class="editor-line" data-line="${item.line}">Line ${item.line}</button>:`}
  ${errorText(item)}</p>`;

function jobChange({ owner, job, from, to, changed, stages, tasks }) {
  let effect = `v${from} → v${to}`;
  if (from == null) effect = 'would be created';
  else if (from === to) {
    effect = changed || tasks.some(task => task.change !== 'none') ? `stays at v${from}` : `v${from} is unchanged`;
  }
  return html`<li><b class="mono">${nameOf({ owner, job })}</b> <span class="soft">${effect}</span>
    ${changed && html`<code class="diff">${changed}</code>`}
    ${stages.length > 0 && note(`Stages: ${stages.join(', ')}, then the others.`)}</li>`;
}

function conflict(theirs, text) {
  const mine = new Set(text.split('\n'));
  const lines = theirs.text.split('\n').map(line => (mine.has(line) ? `${line}\n` : html`<mark>${line}</mark>\n`));
  return html`${note('Nothing was applied, and your text is kept.')}
    ${theirs.text && html`${note('This is the current definition. Your text lacks the marked lines.')}
      <pre class="editor-theirs" tabindex="0">${lines}</pre>`}
    <p class="note"><button class="button" data-editor="rebase">Continue with my text</button></p>`;
}

function outcome({ busy, error, theirs, preview, text, storedFile }) {
  if (busy) return placeholder(null, 3);
  if (error) return [diagnostic(error, 'bad'), theirs && conflict(theirs, text)];
  if (storedFile) return note('Apply checks the file and makes a release of it, which runs steps such as migrations.');
  if (!preview) return note('Preview (Ctrl+Enter) checks the text and shows what would change.');
  if (preview.errors.length > 0) return preview.errors.map(item => diagnostic(item, 'bad'));
  return html`<ul class="editor-jobs">${preview.diff.jobs.map(jobChange)}</ul>${forecast(preview.diff)}
    ${preview.notes.map(item => diagnostic(item, 'soft'))}`;
}

function submittedJob({ owner, name, version, was, changed, chosen_ports: ports }) {
  const effect = was == null ? 'was created' : 'was changed';
  return html`<li>${nameLink({ owner, name })} <span class="soft">${changed ? effect : 'is unchanged'}
    (v${version})${ports && `, and publishes ${ports.join(' ')}`}</span></li>`;
}

const submittedSection = ({ jobs, notes = [] }) => section('Applied', html`
  <ul class="editor-jobs">${jobs.map(submittedJob)}</ul>${notes.map(text => note(sentence(text)))}`);

export function editorView([kind, owner, name]) {
  if (editor?.address !== location.hash) editor = { address: location.hash, draft: new Draft(kind, owner, name) };
  const { draft, submitted } = editor;
  const heading = kind ? html`Edit ${kind} <span class="mono">${nameOf({ owner, name })}</span>` : 'Deploy';
  if (submitted) return [title(heading), submittedSection(submitted)];
  if (draft.text === null) return [title(heading), placeholder(draft.error)];
  return [title(heading, LEADS[draft.storedFile ? 'source' : kind ?? 'new']), columns(
    textSection(draft, refusal({ owner: owner ?? session.user })),
    section('Preview', html`<div class="editor-outcome" aria-live="polite">${outcome(draft)}</div>`),
  )];
}

async function apply(current) {
  if (!current.draft.canBeApplied) return;
  current.submitted = await current.draft.apply();
  redraw();
}

function selectLine(number) {
  const box = textBox();
  const lines = box.value.split('\n');
  const start = lines.slice(0, number - 1).reduce((sum, line) => sum + line.length + 1, 0);
  const frame = box.closest('.editor');
  box.focus({ preventScroll: true });
  box.setSelectionRange(start, start + (lines[number - 1]?.length ?? 0));
  frame.scrollTop = number * parseFloat(getComputedStyle(box).lineHeight) - frame.clientHeight / 2;
  frame.scrollIntoView({ block: 'nearest' });
}

afterRender(() => {
  // The next visit loads the definition again, unless the user has changed the text.
  if (editor?.address !== location.hash) editor = null;
  const box = textBox();
  if (box && editor && box.value !== editor.draft.text) box.value = editor.draft.text;
});
on('input', '.editor textarea', box => editor.draft.edit(box.value));
on('keydown', '.editor textarea', (_, event) => {
  if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) editor.draft.check();
});
on('click', '[data-editor=check]', () => editor.draft.check());
on('click', '[data-editor=apply]', () => apply(editor));
on('click', '[data-editor=rebase]', () => editor.draft.rebase());
on('click', '[data-editor=discard]', () => confirm('Discard your changes?') && editor.draft.discard());
on('click', '.editor-line', ({ dataset }) => selectLine(Number(dataset.line)));

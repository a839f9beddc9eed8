// An open update: its stages with a square for each task, and what can be decided.
import { covey, nameOf } from '../data/commands.js';
import { ago, capital, grouped, plural, until, withCode } from '../lib/format.js';
import { html } from '../lib/html.js';
import { link } from '../lib/route.js';
import { button, nameLink } from './layout.js';
import { glyph } from './state.js';

const STAGE_WORDS = { done: 'done', running: 'under way', waiting: 'waits for a decision', todo: 'to come' };
const TASK_WORDS = { new: 'new version', old: 'old version' };

export const isOpen = update => update.state !== 'done' && update.state !== 'back';

function stageItem(update, { name, state, count, new: updated, tasks }) {
  const heading = /^\d+$/.test(name) ? plural(Number(name), 'task') : name;
  const squares = tasks.map(task => html`<a class="sq ${task.state}" href="${link.task({ ...update, ...task })}"
    title="task ${task.index}: ${TASK_WORDS[task.state] ?? task.state}">${task.index}</a>`);
  return html`<li class="${state === 'waiting' && 'gate'} n${Math.min(5, Math.ceil(count / 2))}">
    <div class="stagename">${glyph(state === 'running' ? 'updating' : state)}<b>${heading}</b>
      <span class="faint">${count > 0 && `${grouped(updated)} of ${grouped(count)}`}</span></div>
    <div class="squares">${squares}${count > tasks.length && tasks.length > 0 && '…'}</div>
    <p class="soft">${STAGE_WORDS[state] ?? state}</p></li>`;
}

export function updateSection(update) {
  const { unavailable, needs_decision: waits, on_deadline: outcome } = update;
  const tone = update.state === 'halted' ? 'bad' : waits ? 'wait' : 'soft';
  const term = (name, value) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`;
  const kindOf = (verb, i) => (verb === 'abort' ? 'button grave' : waits && i === 0 ? 'button main' : 'button');
  return html`<section data-key="update ${nameOf(update)}">
    <div class="head"><h2>${nameLink(update)} v${update.from} → v${update.to}</h2>
      <span class="${tone}">${withCode(update.text)}</span>
      <span class="more faint">${update.by && `${update.by}, `}${ago(update.started)} ago</span></div>
    <ol class="stages">${update.progress.map(stage => stageItem(update, stage))}</ol>
    <div class="rollfoot">
      <dl class="inline">${term('Gate', update.gate)}
        ${term('Unavailable', `${unavailable.now}, at most ${unavailable.max}`)}
        ${term('If nobody acts', outcome && html`${update.until && html`in ${until(update.until)}: `}${outcome}`)}</dl>
      <div class="buttons">
        ${update.verbs.map((verb, i) => button(capital(verb), covey(verb, nameOf(update)), kindOf(verb, i)))}</div>
    </div></section>`;
}

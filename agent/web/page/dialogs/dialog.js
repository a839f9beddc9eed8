// The open dialog, short messages, and copying.
import { html, on, patch } from '../lib/html.js';

const TOAST_TIMEOUT_MS = 3200;

let current = null;
let toastTimer = null;

export const CLOSE_BUTTON = html`<div class="buttons"><button class="button" data-close autofocus>Close</button></div>`;

/** Opens a dialog and returns its element. `content()` is called for each render, like a view. */
export function openDialog(label, content, kind = 'sheet') {
  closeDialog();
  const element = Object.assign(document.createElement('dialog'), { className: kind, ariaLabel: label });
  element.addEventListener('close', () => element.remove());
  current = { element, content, address: location.hash };
  patch(element, content());
  document.body.append(element);
  element.showModal();
  return element;
}

export const isDialogOpen = () => Boolean(current?.element.open);
export const closeDialog = () => current?.element.close();

export function drawDialog() {
  if (isDialogOpen()) patch(current.element, current.content());
}

export function toast(markup) {
  const element = document.querySelector('.toast');
  element.hidden = false;
  patch(element, markup);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.toggleAttribute('hidden', true), TOAST_TIMEOUT_MS);
}

export async function copy(text) {
  const result = await navigator.clipboard.writeText(text).then(() => 'Copied', () => 'The browser refused to copy');
  toast(html`${result}: <code>${text}</code>`);
}

on('click', '[data-copy]', element => copy(element.dataset.copy));
on('click', '[data-close]', closeDialog);
on('click', 'dialog', (element, { target, clientX: x, clientY: y }) => {
  const box = element.getBoundingClientRect();
  if (target === element && (x < box.left || x > box.right || y < box.top || y > box.bottom)) closeDialog();
});
// The event can come after a key that has opened a dialog at the new address.
addEventListener('hashchange', () => current?.address !== location.hash && closeDialog());

// When the page is drawn. Whatever changes data calls `redraw`; the view is then computed again as a whole.
import { html, patch } from './html.js';

let draw = () => {};
let scheduled = false;
/** A render has left out the parts that can wait. */
let hasPostponed = false;
const afterwards = [];
/** By key: the last width in pixels, and the function that draws for a width. */
const widths = new Map();
const painters = new Map();

/** Sets the function that draws the page, and calls it. */
export function startRendering(drawPage) {
  draw = drawPage;
  addEventListener('resize', redraw);
  render();
}

/** Draws the page soon. Several calls draw once. */
export function redraw() {
  if (scheduled) return;
  scheduled = true;
  // Not `requestAnimationFrame`: a hidden tab has no frames, but its title is visible.
  setTimeout(render);
}

/** Calls `action` after each render. */
export const afterRender = action => afterwards.push(action);

/** True once, and a second render follows. The first is slow, so it leaves out what can wait. */
export function postpones() {
  if (hasPostponed) return false;
  hasPostponed = true;
  redraw();
  return true;
}

/** A block whose content depends on its width: `paint(width)` returns the markup. */
export function sized(key, paint) {
  painters.set(key, paint);
  return html`<div class="sized" data-key="${key}">${widths.has(key) && paint(widths.get(key))}</div>`;
}

function render() {
  scheduled = false;
  painters.clear();
  draw();
  const measured = [...document.querySelectorAll('.sized')].map(block => [block, block.clientWidth]);
  for (const [block, width] of measured) {
    const { key } = block.dataset;
    if (widths.get(key) === width) continue;
    widths.set(key, width);
    patch(block, painters.get(key)(width));
  }
  for (const action of afterwards) action();
}

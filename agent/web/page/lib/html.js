// Markup with escaped values, and its transfer into the document.
// Names, reasons and logs are hostile text. They reach the document only through html`…` or `textContent`.

const ESCAPES = { '&': '&amp;', '<': '&lt;', '>': '&gt;', '"': '&quot;', "'": '&#39;' };

class Markup {
  constructor(text) {
    this.text = text;
  }
}

function toText(value) {
  if (value instanceof Markup) return value.text;
  if (Array.isArray(value)) return value.map(toText).join('');
  if (value == null || value === false) return '';
  return String(value).replace(/[&<>"']/g, character => ESCAPES[character]);
}

/** Escapes each value that html`…` did not make. Lists are joined; null, undefined and false are left out. */
export function html(strings, ...values) {
  return new Markup(strings.reduce((text, string, i) => text + toText(values[i - 1]) + string));
}

/**
 * Makes the content of `element` equal to `markup`, and changes only the nodes that differ. So focus, selection and
 * scroll positions stay. An element with `data-key` is matched by that key, the others by their order.
 */
export function patch(element, markup) {
  const template = document.createElement('template');
  template.innerHTML = toText(markup);
  patchChildren(element, template.content);
}

const keyOf = node => node.getAttribute?.('data-key') ?? null;

function patchChildren(parent, wanted) {
  const wantedKeys = new Set([...wanted.children].map(keyOf));
  const keyed = new Map();
  for (const child of [...parent.children]) {
    const key = keyOf(child);
    if (key === null) continue;
    if (wantedKeys.has(key)) keyed.set(key, child);
    else child.remove();
  }
  let next = parent.firstChild;
  for (const node of [...wanted.childNodes]) {
    const key = keyOf(node);
    const old = keyed.get(key) ?? next;
    keyed.delete(key);
    if (!old || old.nodeName !== node.nodeName || keyOf(old) !== key) {
      parent.insertBefore(node, next);
      continue;
    }
    // Removes what is in the way: moving the keyed element would reset its scroll positions.
    while (next !== old && keyOf(next) === null) next = removeNode(next);
    if (old === next) next = next.nextSibling;
    else parent.insertBefore(old, next);
    patchNode(old, node);
  }
  while (next) next = removeNode(next);
}

/** Returns the node that followed. */
function removeNode(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function patchNode(old, node) {
  if (old.isEqualNode(node)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = node.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!node.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, node);
}

/** Calls `handler(element, event)` for events in elements that match `selector`, now or later. */
export function on(type, selector, handler) {
  const listener = event => {
    const element = event.target.closest?.(selector);
    if (element) handler(element, event);
  };
  document.addEventListener(type, listener, { capture: true });
}

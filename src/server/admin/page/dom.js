// Builds and updates elements. Texts from clients only ever become text nodes, never markup.

export const find = (selector) => document.querySelector(selector);

/** An element. Children are elements, texts or lists of them; null and false are left out. */
export function el(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (isShown(value)) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...nodes(children));
  return element;
}

/** Spells out the characters that could hide or reorder a text, or act in a terminal. */
export function visible(text) {
  return String(text).replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`);
}

/** Replaces all children. */
export function fill(parent, ...children) {
  parent.replaceChildren(...nodes(children));
}

/**
 * Changes only the children that differ, so that the focus, a selection and a screen reader keep their place.
 * `data-key` identifies a child that can move. Forms need `fill`: only click handlers are updated here.
 */
export function update(parent, ...children) {
  const focused = document.activeElement;
  updateChildren(parent, nodes(children));
  if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
}

function updateChildren(parent, wanted) {
  const unused = [...parent.childNodes];
  const kept = wanted.map((node) => {
    const at = unused.findIndex((old) => old.nodeName === node.nodeName && old.dataset?.key === node.dataset?.key);
    return at < 0 ? node : updateNode(unused.splice(at, 1)[0], node);
  });
  for (const node of unused) node.remove();
  kept.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

function updateNode(old, node) {
  if (node instanceof Text) {
    if (old.data !== node.data) old.data = node.data;
    return old;
  }
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  old.onclick = node.onclick;
  updateChildren(old, [...node.childNodes]);
  return old;
}

function nodes(children) {
  const shown = children.flat(Infinity).filter(isShown);
  return shown.map((child) => (child instanceof Node ? child : new Text(visible(child))));
}

function isShown(value) {
  return value !== null && value !== undefined && value !== false;
}

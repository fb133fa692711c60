// Builds and updates DOM nodes. Strings always become text nodes, so no data is ever parsed as markup.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Attributes */

/** @param {string} id */
export const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id */
export const field = id => /** @type {HTMLInputElement} */ (byId(id));

/** @param {Child[]} children */
const nodes = children =>
  children
    .filter(child => child !== false && child !== null && child !== undefined && child !== "")
    .map(child => (child instanceof Node ? child : new Text(String(child))));

/** @param {Element} element @param {string} name @param {string} value */
function setAttribute(element, name, value) {
  // The content security policy forbids the style attribute, but allows the CSS object model.
  if (name === "style") /** @type {HTMLElement} */ (element).style.cssText = value;
  else element.setAttribute(name, value);
}

/** @template {Element} T @param {T} element @param {Attributes} attributes @param {Child[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== null && value !== undefined) {
      setAttribute(element, name, value === true ? "" : String(value));
    }
  }
  element.append(...nodes(children));
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {string} name A symbol of index.html, without its prefix. */
export const icon = name => svg("svg", { class: "icon", "aria-hidden": "true" }, svg("use", { href: `#i-${name}` }));

/** @param {Node} node */
const keyOf = node => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * Makes `children` the content of `parent`, and reuses the nodes that are already there. Focus, selected text and open
 * `details` therefore survive an update. An element with `data-key` is only reused for the same key.
 * @param {Element} parent @param {Child[]} children
 */
export function patch(parent, ...children) {
  const wanted = nodes(children);
  const keys = new Set(wanted.map(keyOf));
  const keyed = new Map([...parent.children].map(child => [keyOf(child), child]));
  for (const [key, child] of keyed) if (key !== null && !keys.has(key)) child.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    const key = keyOf(node);
    const old = key === null ? next : keyed.get(key);
    const kept = old && old.nodeName === node.nodeName && keyOf(old) === key ? update(old, node) : node;
    if (kept === next) next = next.nextSibling;
    else parent.insertBefore(kept, next);
  }
  while (next) {
    const surplus = next;
    next = next.nextSibling;
    surplus.remove();
  }
}

/** @param {Node} old @param {Node} node */
function update(old, node) {
  if (old.isEqualNode(node)) return old;
  if (!(old instanceof Element && node instanceof Element)) {
    old.nodeValue = node.nodeValue;
    return old;
  }
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else setAttribute(old, name, value);
  }
  patch(old, ...node.childNodes);
  return old;
}

/** @param {string} id @param {Child[]} children */
export const show = (id, ...children) => patch(byId(id), ...children);

/** Shows the result of an action. @param {string} id @param {import("./types.js").Tone} tone @param {string} text */
export function report(id, tone, text) {
  byId(id).className = tone;
  show(id, text);
}

/**
 * Makes a double click on a button, or a held Enter key, count as one press. A write can finish between two clicks, and
 * the second may then even land on the next offer's button. Each click counts on a button with `data-repeats`.
 */
export function ignoreRepeatedPresses() {
  /** @param {Event} event @param {boolean} repeated @param {string} selector */
  const ignore = (event, repeated, selector) => {
    if (!repeated || !(event.target instanceof Element && event.target.closest(selector))) return;
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("click", event => ignore(event, event.detail > 1, "button:not([data-repeats])"), true);
  addEventListener("keydown", event => ignore(event, event.repeat && event.key === "Enter", "button, form"), true);
}

/**
 * Handles clicks on the descendants of `parent` that match `selector`, including those that are added later.
 * @param {Element} parent @param {string} selector @param {(data: DOMStringMap) => void} handler
 */
export function onClick(parent, selector, handler) {
  parent.addEventListener("click", ({ target }) => {
    const found = /** @type {HTMLElement | null} */ (target instanceof Element ? target.closest(selector) : null);
    if (found) handler(found.dataset);
  });
}

/** @param {string} name @param {Blob} content */
export function saveFile(name, content) {
  const url = URL.createObjectURL(content);
  html("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url));
}

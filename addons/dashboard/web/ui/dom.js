// Describes elements as values and updates the document in place, which keeps focus, selection and scrolling.
//
// Invariant: strings become text nodes or attribute values. Nothing is parsed as HTML.

import { toText } from "../model/json.js";

const SVG = "http://www.w3.org/2000/svg";
/** Form state, which the user changes without changing the attribute, and styles, whose attribute the policy forbids. */
const PROPERTIES = ["value", "checked", "style"];

/** What `h` has made. Data from the API can have the same shape, and must not become an element. */
const described = new WeakSet();
/** @type {WeakMap<Node, VirtualElement>} */
const applied = new WeakMap();
/** @type {WeakMap<Element, Map<string, Element | Text>>} */
const childrenByKey = new WeakMap();

/**
 * Describes an element. The attribute `key` identifies it among siblings that come and go. `adopt` is an element
 * that other code fills, which becomes the only child.
 * @param {string} selector A tag with optional classes, such as `div.card`.
 * @param {Attributes} attributes
 * @param {Content[]} children
 * @returns {VirtualElement}
 */
export function h(selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const description = {
    tag,
    attributes: { class: classes.join(" ") || undefined, ...attributes },
    children: flatten(children),
  };
  described.add(description);
  return description;
}

/**
 * @param {Content} content
 * @returns {(VirtualElement | string)[]}
 */
function flatten(content) {
  if (Array.isArray(content)) return content.flatMap(flatten);
  if (!content) return [];
  return [typeof content === "string" || described.has(content) ? content : toText(content)];
}

/**
 * Makes `content` the children of `parent`.
 * @param {Element} parent
 * @param {Content} content
 */
export function render(parent, content) {
  const previous = childrenByKey.get(parent);
  const wanted = withKeys(flatten(content));
  previous?.forEach((node, key) => wanted.has(key) || node.remove());
  const nodes = new Map();
  let position = parent.firstChild;
  for (const [key, child] of wanted) {
    const node = previous?.get(key) ?? create(parent, child);
    if (typeof child !== "string") update(/** @type {Element} */ (node), child);
    else if (node.nodeValue !== child) node.nodeValue = child;
    if (node === position) position = node.nextSibling;
    else insert(parent, node, position);
    nodes.set(key, node);
  }
  childrenByKey.set(parent, nodes);
}

/**
 * Inserts or moves a node. Moving would otherwise drop the focus, as when a sorted row changes its place.
 * @param {Element} parent
 * @param {Node} node
 * @param {Node | null} position
 */
function insert(parent, node, position) {
  const focused = document.activeElement;
  parent.insertBefore(node, position);
  if (focused instanceof HTMLElement && node.contains(focused)) focused.focus({ preventScroll: true });
}

/**
 * Identifies each child by its tag, its key or class, and its position among those that share them.
 * @param {(VirtualElement | string)[]} children
 */
function withKeys(children) {
  const seen = new Map();
  return new Map(
    children.map((child) => {
      const name =
        typeof child === "string" ? "" : `${child.tag} ${child.attributes.key ?? child.attributes.class}`;
      seen.set(name, (seen.get(name) ?? 0) + 1);
      return [`${name} ${seen.get(name)}`, child];
    }),
  );
}

/**
 * @param {Element} parent
 * @param {VirtualElement | string} child
 */
function create(parent, child) {
  if (typeof child === "string") return document.createTextNode(child);
  return document.createElementNS(child.tag === "svg" ? SVG : parent.namespaceURI, child.tag);
}

/**
 * @param {Element} element
 * @param {VirtualElement} description
 */
function update(element, description) {
  if (applied.get(element) === description) return;
  const { attributes, children } = description;
  render(element, children);
  const previous = applied.get(element)?.attributes ?? {};
  for (const name of Object.keys({ ...previous, ...attributes })) {
    const value = attributes[name];
    if (name === "key" || value === previous[name]) continue;
    if (name === "adopt") element.replaceChildren(...(value instanceof Element ? [value] : []));
    // A handler that returned false would cancel the event.
    else if (typeof value === "function")
      Reflect.set(element, name, (/** @type {Event} */ event) => void value(event));
    else if (name.startsWith("on") || PROPERTIES.includes(name)) Reflect.set(element, name, value);
    else if (value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, String(value));
  }
  applied.set(element, description);
}

/**
 * The value of the control that an event came from.
 * @param {Event} event
 */
export function valueOf(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}

/**
 * Keeps a form from navigating and returns its fields.
 * @param {Event} event
 */
export function submitted(event) {
  event.preventDefault();
  return new FormData(/** @type {HTMLFormElement} */ (event.target));
}

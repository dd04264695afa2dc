// Helpers for the DOM. Strings are always inserted as text, never as markup.

import { escapeCharacter, INVISIBLE } from "./format.js";

/**
 * Returns the first element that matches `selector`. Throws unless the element is a `type`.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 */
export function find(selector, type) {
  const found = document.querySelector(selector);
  if (!(found instanceof type)) throw new Error(`the page has no ${type.name} ${selector}`);
  return found;
}

/** @param {string} id */
export const byId = (id) => find(`#${id}`, HTMLElement);

/**
 * Creates an element. A key of `properties` that contains a hyphen sets an attribute.
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Partial<HTMLElementTagNameMap[Name]>
 *   & Record<`${string}-${string}`, unknown>} [properties]
 * @param {(Node | string)[]} children
 */
export function element(name, properties, ...children) {
  const created = document.createElement(name);
  for (const [key, value] of Object.entries(properties ?? {})) {
    if (key.includes("-")) created.setAttribute(key, String(value));
    else Object.assign(created, { [key]: value });
  }
  created.append(...children);
  return created;
}

/**
 * Makes the children of `parent` equal to `children`, and replaces only the nodes that differ. The
 * others keep the focus, the selection and a click in progress, and screen readers stay silent.
 * @param {Node} parent
 * @param {Node[]} children
 */
export function updateChildren(parent, children) {
  const previous = [...parent.childNodes];
  for (const surplus of previous.slice(children.length)) surplus.remove();

  for (const [index, child] of children.entries()) {
    const old = previous[index];
    if (!old) parent.appendChild(child);
    else if (old.isEqualNode(child)) continue;
    else if (differsOnlyInside(old, child)) updateChildren(old, [...child.childNodes]);
    else old.replaceWith(child);
  }
}

/** @type {(id: string, text: string) => void} */
export const showText = (id, text) => updateChildren(byId(id), [new Text(text)]);

/**
 * A button with other content has another click handler too, so it must be replaced as a whole.
 * @type {(old: Node, next: Node) => boolean}
 */
const differsOnlyInside = (old, next) =>
  !(old instanceof HTMLButtonElement) && old.cloneNode().isEqualNode(next.cloneNode());

/**
 * Returns nodes that show the invisible characters of `text` as highlighted escapes, which can't be
 * confused with a literal backslash. The text content of the nodes is still `text`.
 * @param {string} text
 * @param {string[]} exempt The characters that are shown as they are.
 */
export function revealed(text, exempt = []) {
  return text.split(new RegExp(`(${INVISIBLE.source})`, "u")).map((part, index) => {
    if (index % 2 === 0 || exempt.includes(part)) return part;
    const character = element("span", { hidden: true }, part);
    return element(
      "span",
      { className: "escape", "data-escape": escapeCharacter(part) },
      character,
    );
  });
}

// Helpers for the DOM. Strings are always inserted as text, never as markup.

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
 * @param {Partial<HTMLElementTagNameMap[Name]> & Record<`${string}-${string}`, unknown>} [properties]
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

/** @param {number} ms */
export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

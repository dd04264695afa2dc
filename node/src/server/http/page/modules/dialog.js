// The modal dialog, which also shows the equivalent command line.

import { byId, element, find } from "./dom.js";

/**
 * @typedef {object} Dialog
 * @property {string} title
 * @property {string[]} [text] The paragraphs.
 * @property {HTMLElement[]} [fields]
 * @property {() => string} [line] Returns the command for the current content of the fields.
 * @property {Button[]} buttons
 * @property {string} [login] Set for the login dialog, which can't be closed.
 */
/** @typedef {{ name: string, danger?: boolean, run: () => Promise<void> }} Button */

/** @param {Dialog} content */
export function dialog({ title, text = [], fields = [], line, buttons, login = "" }) {
  const box = find("#dialog", HTMLDialogElement);
  box.dataset.login = login;
  byId("dialog-title").textContent = title;
  byId("dialog-text").replaceChildren(...text.map((one) => element("p", { textContent: one })));
  byId("dialog-fields").replaceChildren(...fields);
  byId("dialog-problem").textContent = "";
  const showCommand = () => {
    byId("command").hidden = !line;
    if (line) find("#command pre", HTMLElement).textContent = line();
  };
  showCommand();
  byId("dialog-fields").oninput = showCommand;
  find("#command button", HTMLElement).onclick = () => {
    navigator.clipboard?.writeText(find("#command pre", HTMLElement).textContent);
  };
  const controls = buttons.map(({ name, danger, run }) => element("button", {
    type: "submit", textContent: name, className: danger ? "danger" : "",
    onclick: async (event) => {
      event.preventDefault();
      byId("dialog-problem").textContent = "";
      /** @type {HTMLButtonElement} */ (event.target).disabled = true;
      try {
        await run();
      } catch (error) {
        byId("dialog-problem").textContent = /** @type {Error} */ (error).message;
      }
      /** @type {HTMLButtonElement} */ (event.target).disabled = false;
    },
  }));
  if (!login) controls.push(element("button", { type: "button", textContent: "Close", onclick: close }));
  byId("dialog-buttons").replaceChildren(...controls);
  if (!box.open) box.showModal();
  if (!login) controls.find((button) => !button.classList.contains("danger"))?.focus();
}

export const close = () => find("#dialog", HTMLDialogElement).close();

find("#dialog", HTMLDialogElement).addEventListener("cancel", (event) => {
  if (find("#dialog", HTMLDialogElement).dataset.login) event.preventDefault();
});

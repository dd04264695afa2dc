// The modal dialog, which also shows the equivalent command line.

import { byId, element, find } from "./dom.js";
import { escape } from "./format.js";
import { prerequisites } from "./shell.js";

/**
 * @typedef {object} Dialog
 * @property {string} title
 * @property {string[]} [text] The paragraphs.
 * @property {HTMLElement[]} [fields]
 * @property {() => string | null} [line] Returns the command for the content of the fields, if any.
 * @property {string} [lineNote] Replaces the note on the command's token and CA certificate.
 * @property {Button[]} buttons
 * @property {boolean} [isLogin] The login dialog can't be closed.
 */
/** @typedef {{ name: string, danger?: boolean, run: () => Promise<void> }} Button */

const box = find("#dialog", HTMLDialogElement);
const commandLine = find("#command pre", HTMLElement);

export const close = () => box.close();
export const isLoginOpen = () => box.open && Boolean(box.dataset.login);

/** @param {Dialog} content */
export function dialog({ title, text = [], fields = [], line, lineNote, buttons, isLogin }) {
  box.dataset.login = isLogin ? "yes" : "";
  byId("dialog-title").textContent = title;
  byId("dialog-text").replaceChildren(...text.map((one) => element("p", {}, escape(one))));
  byId("dialog-fields").replaceChildren(...fields);
  byId("dialog-problem").textContent = "";
  byId("command-note").textContent = lineNote ?? prerequisites();
  const showCommand = () => {
    commandLine.textContent = line?.() ?? "";
    byId("command").hidden = !commandLine.textContent;
  };
  showCommand();
  byId("dialog-fields").oninput = showCommand;
  const controls = buttons.map(createButton);
  if (!isLogin) controls.push(element("button", { type: "button", onclick: close }, "Close"));
  byId("dialog-buttons").replaceChildren(...controls);
  if (!box.open) box.showModal();
  const focused = isLogin ? box.querySelector("input") : controls.find((one) => !one.className);
  focused?.focus();
}

/** @param {Button} button */
function createButton({ name, danger, run }) {
  // Enter in a field presses the first `submit` button, which must not be a destructive one.
  const button = element("button", { type: danger ? "button" : "submit" }, name);
  if (danger) button.className = "danger";
  button.onclick = async (event) => {
    event.preventDefault();
    byId("dialog-problem").textContent = "";
    button.disabled = true;
    try {
      await run();
    } catch (error) {
      byId("dialog-problem").textContent = escape(/** @type {Error} */ (error).message);
    }
    button.disabled = false;
  };
  return button;
}

box.addEventListener("cancel", (event) => {
  if (isLoginOpen()) event.preventDefault();
});

find("#command button", HTMLElement).onclick = () => {
  getSelection()?.selectAllChildren(commandLine);
  // The Clipboard API exists only on HTTPS and loopback addresses.
  if (navigator.clipboard) navigator.clipboard.writeText(commandLine.textContent);
  else document.execCommand("copy");
};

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
 * @property {Dialog} [parent] The dialog to which "Cancel" returns.
 * @property {boolean} [isLogin] The login dialog can't be closed.
 */
/**
 * The dialog closes after `run`, unless `run` throws or opens another dialog.
 * @typedef {{ name: string, danger?: boolean, run: () => unknown }} Button
 */

/** The time for which new buttons ignore the user. A double tap takes at most 500 ms by default. */
const ARMING_DELAY_MS = 700;

const box = find("#dialog", HTMLDialogElement);
const commandLine = find("#command pre", HTMLElement);

let current = /** @type {Dialog | null} */ (null);
let armingTimer = 0;

export const currentDialog = () => (box.open ? current : null);
export const isLoginOpen = () => Boolean(current?.isLogin);

/** @param {Dialog} content */
export function dialog(content) {
  const { title, text = [], fields = [], line, lineNote, buttons, parent, isLogin } = content;
  current = content;
  box.classList.toggle("login", Boolean(isLogin));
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
  const onclick = parent ? () => dialog(parent) : close;
  const exit = element("button", { type: "button", onclick }, parent ? "Cancel" : "Close");
  byId("dialog-buttons").replaceChildren(...controls, ...(isLogin ? [] : [exit]));

  // The second half of a double tap, or a repeated Enter, must not press a button that the user
  // has not seen yet.
  byId("dialog-buttons").inert = !isLogin;
  clearTimeout(armingTimer);
  armingTimer = setTimeout(() => (byId("dialog-buttons").inert = false), ARMING_DELAY_MS);
  if (!box.open) box.showModal();
  byId(isLogin ? "token" : "dialog-title").focus();
}

function close() {
  current = null;
  box.close();
}

/** @param {Button} button */
function createButton({ name, danger, run }) {
  // Enter in a field presses the first `submit` button, which must not be a destructive one.
  const button = element("button", { type: danger ? "button" : "submit" }, name);
  if (danger) button.className = "danger";

  // A slow response must leave alone the dialog that has replaced the button's.
  button.onclick = async (event) => {
    event.preventDefault();
    byId("dialog-problem").textContent = "";
    button.disabled = true;
    try {
      await run();
      if (button.isConnected) close();
    } catch (error) {
      if (!button.isConnected) return;
      byId("dialog-problem").textContent = escape(/** @type {Error} */ (error).message);
      byId("dialog-problem").scrollIntoView({ block: "nearest" });
      button.disabled = false;
      button.focus({ preventScroll: true });
    }
  };
  return button;
}

// Escape closes any dialog, and a page can't prevent that twice in a row.
box.addEventListener("close", () => {
  if (current?.isLogin && !box.open) dialog(current);
});

find("#command button", HTMLElement).onclick = () => {
  getSelection()?.selectAllChildren(commandLine);
  // The Clipboard API exists only on HTTPS and loopback addresses.
  if (navigator.clipboard) navigator.clipboard.writeText(commandLine.textContent);
  else document.execCommand("copy");
};

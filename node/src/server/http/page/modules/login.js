// The login dialog.

import { restartWatch } from "./data.js";
import { close, dialog } from "./dialog.js";
import { element, find } from "./dom.js";

export function logIn() {
  if (find("#dialog", HTMLDialogElement).dataset.login && find("#dialog", HTMLDialogElement).open) return;
  const wasRejected = Boolean(sessionStorage.getItem("token"));
  sessionStorage.removeItem("token");
  const token = element("input", { type: "password", id: "token", autocomplete: "off", required: true });
  dialog({
    title: "Log in",
    text: [wasRejected ? "This member does not know the token." : "This member requires an access token.",
      "The token is stored only in this tab, until you close the tab."],
    fields: [element("label", {}, "Token ", token)],
    login: "yes",
    buttons: [{ name: "Log in", run: async () => {
      sessionStorage.setItem("token", token.value.trim());
      find("#dialog", HTMLDialogElement).dataset.login = "";
      close();
      restartWatch();
    } }],
  });
}

export function logOut() {
  sessionStorage.removeItem("token");
  location.reload();
}

// Logging in and out.

import { isWellFormedToken, request, storedToken, storeToken } from "./api.js";
import { restartWatch } from "./data.js";
import { currentDialog, dialog, isLoginOpen } from "./dialog.js";
import { element } from "./dom.js";
import { retryNow } from "./retry.js";
import { state } from "./state.js";

/** Asks for a token, and then returns to the dialog that was open, with its unsaved edits. */
export function logIn() {
  if (isLoginOpen()) return;
  const interrupted = currentDialog();
  const reason = storedToken()
    ? "This member no longer accepts your token."
    : "This member requires an access token. A new cluster has one in the file admin.token.";
  forgetToken();

  const field = element("input", { type: "password", id: "token", autocomplete: "off" });
  const run = async () => {
    await tryToken(field.value.trim());
    if (interrupted) dialog(interrupted);
    // The poll pauses until the dialog has closed.
    setTimeout(retryNow);
  };
  dialog({
    title: "Log in",
    text: [reason, "The token is stored only in this tab, until you close the tab."],
    fields: [element("label", {}, "Token ", field)],
    isLogin: true,
    buttons: [{ name: "Log in", run }],
  });
}

/**
 * Stores `token` if the member accepts it, and throws otherwise.
 * @param {string} token
 */
async function tryToken(token) {
  if (!isWellFormedToken(token)) {
    throw new Error("This is not a token. Paste it without quotes, spaces or other text.");
  }

  storeToken(token);
  try {
    await request("GET", "v1/cluster?timeout_ms=1500", "asked");
  } catch (error) {
    storeToken(null);
    throw error;
  }
}

/** Removes the token, and the data that was read with it. */
export function forgetToken() {
  storeToken(null);
  state.store = null;
  restartWatch();
}

export function logOut() {
  forgetToken();
  location.reload();
}

// The login dialog.

import { isWellFormedToken, storedToken, storeToken } from "./api.js";
import { restartWatch } from "./data.js";
import { close, dialog, isLoginOpen } from "./dialog.js";
import { element } from "./dom.js";
import { pollNow } from "./poll.js";

export function logIn() {
  if (isLoginOpen()) return;
  const reason = storedToken()
    ? "This member does not know the token."
    : "This member requires an access token.";
  storeToken(null);
  const field = element("input", {
    type: "password",
    id: "token",
    autocomplete: "off",
    required: true,
  });
  dialog({
    title: "Log in",
    text: [reason, "The token is stored only in this tab, until you close the tab."],
    fields: [element("label", {}, "Token ", field)],
    isLogin: true,
    buttons: [
      {
        name: "Log in",
        run: async () => {
          const token = field.value.trim();
          if (!isWellFormedToken(token)) {
            throw new Error("This is not a token. Paste it without quotes, spaces or other text.");
          }
          storeToken(token);
          close();
          pollNow();
          restartWatch();
        },
      },
    ],
  });
}

export function logOut() {
  storeToken(null);
  location.reload();
}

// The entry point of a member's web page: connects the controls, and starts polling the member.

import { events } from "./modules/api.js";
import { createItem, restartWatch, showEdit } from "./modules/data.js";
import { byId } from "./modules/dom.js";
import { logIn, logOut } from "./modules/login.js";
import { backup, invite } from "./modules/membership.js";
import { showFreshness, startPolling } from "./modules/poll.js";
import { retryNow } from "./modules/retry.js";

events.addEventListener("unauthorized", logIn);
events.addEventListener("edited", (event) => showEdit(/** @type {CustomEvent} */ (event).detail));
document.addEventListener("visibilitychange", retryNow);
byId("log-out").onclick = logOut;
byId("invite").onclick = invite;
byId("backup").onclick = backup;
byId("new").onclick = createItem;
byId("kind").onchange = restartWatch;
byId("prefix").oninput = restartWatch;
byId("search").onsubmit = (event) => event.preventDefault();

setInterval(showFreshness, 500);
startPolling();

// The entry point of a member's web page: connects the controls, and starts polling the member.

import { events } from "./modules/api.js";
import { createItem, restartWatch } from "./modules/data.js";
import { byId } from "./modules/dom.js";
import { logIn, logOut } from "./modules/login.js";
import { backup, invite } from "./modules/membership.js";
import { pollCluster, pollDetails, pollNow, showFreshness } from "./modules/poll.js";

events.addEventListener("unauthorized", logIn);
document.addEventListener("visibilitychange", pollNow);
byId("log-out").onclick = logOut;
byId("invite").onclick = invite;
byId("backup").onclick = backup;
byId("new").onclick = createItem;
byId("kind").onchange = restartWatch;
byId("prefix").oninput = restartWatch;
byId("search").onsubmit = (event) => event.preventDefault();

setInterval(showFreshness, 500);
pollCluster();
pollDetails();

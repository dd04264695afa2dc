// The entry point of a member's web page: connects the controls, and starts polling the member.

import { events } from "./modules/api.js";
import { restartWatch } from "./modules/data.js";
import { byId, find } from "./modules/dom.js";
import { edit, editCounter } from "./modules/editor.js";
import { logIn, logOut } from "./modules/login.js";
import { backup, invite } from "./modules/membership.js";
import { pollCluster, pollDetails, showAge } from "./modules/overview.js";

events.addEventListener("unauthorized", logIn);
byId("log-out").onclick = logOut;
byId("invite").onclick = invite;
byId("backup").onclick = backup;
byId("new").onclick = () => (find("#kind", HTMLSelectElement).value === "keys" ? edit(null, null) : editCounter(null));
find("#kind", HTMLSelectElement).onchange = restartWatch;
find("#prefix", HTMLInputElement).oninput = restartWatch;
byId("search").onsubmit = (event) => event.preventDefault();

setInterval(showAge, 500);
pollCluster();
pollDetails();
restartWatch();

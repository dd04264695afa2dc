// The page of a member. It asks this member for the whole cluster once a second, draws what it is
// told, and goes on with the page of another member when this one dies. What users wrote is put in
// as text, never as markup.

import { amount, courierCells, drawCluster, linksOf, membersOf, millis, troublesOf } from "/cluster.js";
import { drawCurve } from "/picture.js";

const EVERY_MS = 1000;
/** After so long without an answer, the page says that it is not live. */
const OLD_MS = 3000;
/** After so long it looks for another member. */
const LOST_MS = 4000;
/** The most keys that are listed and followed. */
const ROWS_MAX = 500;
/** The longest value that is shown in the table, in characters. */
const SHOWN_MAX = 400;
const ROLES = ["read", "write", "admin"];

const byId = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

const state = {
  /** When this member last answered. */
  heard: performance.now(),
  asked: null, role: "read", views: [], members: null, samples: [],
  /** Since when there has been trouble. */
  since: null,
};

function element(name, properties = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (key in made) made[key] = value;
    else made.setAttribute(key, value);
  }
  made.append(...children);
  return made;
}

/** A refusal as every member words it. */
class Refused extends Error {
  constructor(status, { error, detail, mend }) {
    super(mend ? `${detail}. ${mend[0].toUpperCase()}${mend.slice(1)}.` : `${error ?? status}`);
    this.status = status;
  }
}

async function ask(method, path, { body, headers = {}, within = 10000, signal, raw } = {}) {
  const token = sessionStorage.getItem("token");
  const shown = token ? { Authorization: `Bearer ${token}`, ...headers } : headers;
  const ends = AbortSignal.timeout(within);
  const response = await fetch(path, {
    method, body, headers: shown, cache: "no-store",
    signal: signal ? AbortSignal.any([signal, ends]) : ends,
  });
  if (!response.ok) {
    const problem = await response.json().catch(() => ({}));
    if (response.status === 401) logIn(Boolean(token));
    throw new Refused(response.status, problem);
  }
  return raw ? response : response.json();
}

// ---- The cluster

async function follow() {
  for (;;) {
    if (!byId("dialog").open || !byId("dialog").dataset.login) {
      try {
        const cluster = await ask("GET", "/v1/cluster?timeout_ms=1500", { within: 2500 });
        state.heard = performance.now();
        Object.assign(state, { asked: cluster.asked, role: cluster.role, views: cluster.members });
        show();
      } catch (error) {
        if (error instanceof Refused) state.heard = performance.now();
        else if (performance.now() - state.heard > LOST_MS) await goOn();
      }
    }
    await sleep(document.hidden ? 5 * EVERY_MS : EVERY_MS);
  }
}

/** Goes on with the page of another member that answers. */
async function goOn() {
  const others = state.views.filter((view) => view.page && view.node !== state.asked);
  for (const { page } of others) {
    // The answer can't be read from here. That there is one is enough.
    const there = fetch(`${page}/health/live`, { mode: "no-cors", signal: AbortSignal.timeout(1500) });
    if (await there.then(() => true, () => false)) {
      location.replace(`${page}/${location.hash}`);
      return sleep(60000);
    }
  }
}

async function followRest() {
  for (;;) {
    if (state.asked !== null) {
      const quiet = (what) => what.catch(() => null);
      const [history, members, listed] = await Promise.all([
        quiet(ask("GET", "/v1/history")),
        quiet(ask("GET", "/v1/members?consistency=local")),
        quiet(ask("GET", "/v1/couriers?consistency=local")),
      ]);
      if (history) state.samples = history.samples;
      if (members) state.members = members;
      if (listed) showCouriers(listed.couriers);
      showCurves();
    }
    await sleep(2 * EVERY_MS);
  }
}

function showAge() {
  const age = performance.now() - state.heard;
  const old = age > OLD_MS;
  const who = state.asked === null ? "This member" : `Member ${state.asked}`;
  byId("asked").classList.toggle("old", old);
  byId("asked").textContent = old
    ? `${who} has not answered for ${Math.round(age / 1000)} s; what you see is that old`
    : `live, as member ${state.asked ?? "…"} tells it`;
}

function show() {
  const members = membersOf(state.asked, state.views, state.members);
  const links = linksOf(members);
  const own = members.find((member) => member.node === state.asked).status;
  byId("cluster").textContent = own.cluster;
  document.title = `${own.cluster} – Holm`;
  byId("role").textContent = `You may ${{ read: "look", write: "write", admin: "do everything" }[state.role]}`;
  byId("log-out").hidden = !sessionStorage.getItem("token");

  const troubles = troublesOf(state.asked, members, links);
  const up = members.filter((member) => !member.isDown).length;
  if (troubles.length === 0) state.since = null;
  else state.since ??= new Date();
  const verdict = byId("verdict");
  verdict.className = troubles.length ? "ill" : "well";
  const all = troubles.length
    ? `Something is wrong since ${state.since.toLocaleTimeString()}`
    : `All is well: member ${own.leader} leads, and ${up} of ${members.length} answer`;
  if (verdict.textContent !== all) verdict.textContent = all;
  byId("troubles").replaceChildren(...troubles.map((text) => element("li", { textContent: text })));

  drawCluster(byId("islands"), members, links);
  byId("islands").setAttribute("aria-label", `${all}. The table below has the details.`);
  showMembers(members);
  allow();
}

function showMembers(members) {
  const rows = members.map(({ node, island, status, isDown, leads, standing, behind, trip }) => {
    const cell = (text, name = "") => element("td", { textContent: text, className: name });
    const role = isDown ? "does not answer" : leads ? "leader" : status.role;
    const learner = standing && standing !== "voter" ? ` (${standing})` : "";
    const disk = status?.disk.state ?? "?";
    const action = (text, run, needs = "admin") => element("button", {
      type: "button", textContent: text, onclick: () => run(node), "data-needs": needs,
      "aria-label": `${text} member ${node}`,
    });
    const actions = [];
    if (!isDown && !leads) actions.push(action("Make leader", transfer));
    actions.push(action("Replace", replace), action("Remove", remove));
    return element("tr", { "data-member": node },
      cell(node), cell(island), cell(role + learner, isDown ? "bad" : ""),
      cell(behind ?? "", behind > 1000 ? "warn" : ""),
      cell(disk, disk === "ok" || isDown ? "" : "bad"),
      cell(status ? amount(status.log_bytes) : ""),
      cell(node === state.asked ? "(asked)" : trip ? millis(trip) : ""),
      element("td", {}, element("span", { className: "buttons" }, ...actions)));
  });
  const body = byId("members").tBodies[0];
  // Whoever is on a button stays there.
  const at = body.contains(document.activeElement) ? document.activeElement.getAttribute("aria-label") : null;
  body.replaceChildren(...rows);
  if (at) [...body.querySelectorAll("button")].find((button) => button.ariaLabel === at)?.focus();
}

function showCouriers(couriers) {
  const row = (courier) => element("tr", {}, ...courierCells(courier).map((text) => element("td", {}, text)));
  byId("couriers").hidden = couriers.length === 0;
  byId("couriers").querySelector("tbody").replaceChildren(...couriers.map(row));
}

function showCurves() {
  const samples = state.samples;
  if (samples.length < 2) {
    byId("curves").textContent = "The curves begin in a few seconds.";
    return;
  }
  const last = samples.at(-1);
  const steps = samples.slice(1).map((sample, nth) => ({ ...sample, before: samples[nth] }));
  const points = (value) => steps.map((sample) => [sample.at_ms, value(sample)]);
  const rate = (it) => Math.max(0, it.commit - it.before.commit) * 1000 / Math.max(1, it.at_ms - it.before.at_ms);
  const time = (name) => points((it) => (it[name] === null ? null : it[name] / 1000));
  const slow = last.p99_us === null ? "no writes here" : `${millis(last.p50_us)}, ${millis(last.p99_us)}`;
  const terms = last.term - samples[0].term;
  const curves = [
    { name: "Entries a second", now: rate(steps.at(-1)).toFixed(0), curves: [points(rate)], most: 10 },
    { name: "Write: half, 99 %", now: slow, curves: [time("p50_us"), time("p99_us")], most: 1 },
    { name: "New terms (elections)", now: String(terms), most: 1,
      curves: [points((it) => Math.max(0, it.term - it.before.term))] },
    { name: "Log", now: amount(last.log_bytes), curves: [points((it) => it.log_bytes)], most: 1e5 },
  ];
  const [begins, ends] = [samples[0].at_ms, last.at_ms];
  const box = byId("curves");
  if (box.children.length !== curves.length) {
    box.replaceChildren(...curves.map(() => element("figure")));
  }
  curves.forEach((curve, nth) => drawCurve(box.children[nth], { ...curve, begins, ends }));
}

/** Disables what the role does not allow. */
function allow() {
  for (const button of document.querySelectorAll("[data-needs]")) {
    const may = ROLES.indexOf(state.role) >= ROLES.indexOf(button.dataset.needs);
    button.disabled = !may;
    button.title = may ? "" : `This needs a token with the role ${button.dataset.needs}`;
  }
}

// ---- Dialogs. Each shows the command line that does the same.

const quoted = (text) => (/^[\w./:@%+=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
const command = (...words) => ["holm", ...words.map(String).map(quoted), "--endpoint", location.host].join(" ");

function dialog({ title, text = [], fields = [], line, buttons, login = "" }) {
  const box = byId("dialog");
  box.dataset.login = login;
  byId("dialog-title").textContent = title;
  byId("dialog-text").replaceChildren(...text.map((one) => element("p", { textContent: one })));
  byId("dialog-fields").replaceChildren(...fields);
  byId("dialog-problem").textContent = "";
  const say = () => {
    byId("command").hidden = !line;
    if (line) byId("command").querySelector("pre").textContent = line();
  };
  say();
  byId("dialog-fields").oninput = say;
  byId("command").querySelector("button").onclick = () => {
    navigator.clipboard?.writeText(byId("command").querySelector("pre").textContent);
  };
  const made = buttons.map(({ name, danger, run }) => element("button", {
    type: "submit", textContent: name, className: danger ? "danger" : "",
    onclick: async (event) => {
      event.preventDefault();
      byId("dialog-problem").textContent = "";
      event.target.disabled = true;
      try {
        await run();
      } catch (error) {
        byId("dialog-problem").textContent = error.message;
      }
      event.target.disabled = false;
    },
  }));
  if (!login) made.push(element("button", { type: "button", textContent: "Close", onclick: close }));
  byId("dialog-buttons").replaceChildren(...made);
  if (!box.open) box.showModal();
  if (!login) made.find((button) => !button.classList.contains("danger")).focus();
}

const close = () => byId("dialog").close();

function logIn(wasWrong) {
  if (byId("dialog").dataset.login && byId("dialog").open) return;
  sessionStorage.removeItem("token");
  const token = element("input", { type: "password", id: "token", autocomplete: "off", required: true });
  dialog({
    title: "Log in",
    text: [wasWrong ? "This member does not know the token." : "This member asks for a token.",
      "It is kept for this tab alone, until you close it."],
    fields: [element("label", {}, "Token ", token)],
    login: "yes",
    buttons: [{ name: "Log in", run: async () => {
      sessionStorage.setItem("token", token.value.trim());
      byId("dialog").dataset.login = "";
      close();
      restart();
    } }],
  });
}

byId("dialog").addEventListener("cancel", (event) => {
  if (byId("dialog").dataset.login) event.preventDefault();
});
byId("log-out").onclick = () => {
  sessionStorage.removeItem("token");
  location.reload();
};

const voters = () => state.members?.members.filter((member) => member.standing === "voter").length;
const expected = () => (state.members?.index ? `&expect=${state.members.index}` : "");

function transfer(node) {
  dialog({
    title: `Let member ${node} lead`,
    text: ["Writes wait for a moment until it does."],
    line: () => command("transfer", "--to", node),
    buttons: [{ name: "Hand over", run: () => ask("POST", `/v1/transfer?to=${node}`).then(close) }],
  });
}

function remove(node) {
  const left = voters() - 1;
  dialog({
    title: `Remove member ${node}`,
    text: [`It stops, and can't come back with its present data. ${left} voters remain, and ` +
      `${Math.floor(left / 2) + 1} of them must answer for every write.`],
    line: () => command("members", "remove", node),
    buttons: [{ name: `Remove member ${node}`, danger: true, run: () => ask("POST",
      `/v1/members?timeout_ms=10000${expected()}`,
      { body: JSON.stringify({ change: "remove", node }) }).then(close) }],
  });
}

function replace(node) {
  dialog({
    title: `Replace member ${node}`,
    text: ["For a member whose disk was lost: start it with an empty data_dir first. It gets the " +
      "data from the others. What only the old disk had is gone."],
    line: () => command("members", "replace", node),
    buttons: [{ name: `Replace member ${node}`, danger: true, run: () => ask("POST",
      `/v1/members?timeout_ms=10000${expected()}`,
      { body: JSON.stringify({ change: "readmit", node }) }).then(close) }],
  });
}

byId("invite").onclick = () => dialog({
  title: "Invite a member",
  text: ["This makes a ticket with which one new member can join within an hour."],
  line: () => command("members", "invite"),
  buttons: [{ name: "Invite", run: async () => {
    const { ticket, node } = await ask("POST", "/v1/members/invite");
    const known = membersOf(state.asked, state.views, null).find((member) => member.address)?.address ?? "HOST:7600";
    const folder = `node${node}`;
    dialog({
      title: `Member ${node} can join`,
      text: ["Copy the file with the cluster's secrets to the new machine, and run this there. The " +
        "ticket is shown only now."],
      line: () => `holm join --ticket ${ticket} --member ${known} --secret-file secrets \\\n` +
        `    --address THIS-MACHINE:7600 --dir ${folder}\nholm serve --config ${folder}/holm.toml`,
      buttons: [],
    });
  } }],
});

byId("backup").onclick = () => dialog({
  title: "Back up",
  text: ["Saves the whole state at one index. The file contains the cluster's data: keep it safe."],
  line: () => command("backup", "holm.backup"),
  buttons: [{ name: "Save the file", run: async () => {
    const response = await ask("GET", "/v1/backup", { raw: true, within: 600000 });
    const link = element("a", { href: URL.createObjectURL(await response.blob()) });
    link.download = `${byId("cluster").textContent}-${new Date().toISOString().slice(0, 16)}.backup`;
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), 60000);
    close();
  } }],
});

// ---- Data

/** Bytes as text if they are, otherwise as hexadecimal digits. */
function readable(base64) {
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  try {
    return { text: new TextDecoder("utf-8", { fatal: true }).decode(bytes), isText: true };
  } catch {
    const digits = [...bytes.slice(0, SHOWN_MAX / 2)].map((byte) => byte.toString(16).padStart(2, "0"));
    return { text: `${bytes.length} bytes: ${digits.join("")}`, isText: false };
  }
}

let following = new AbortController();

function restart() {
  following.abort();
  following = new AbortController();
  const signal = following.signal;
  byId("data").tBodies[0].replaceChildren();
  const kind = byId("kind").value;
  byId("data").querySelector(".revision").textContent = kind === "keys" ? "Revision" : "";
  (kind === "keys" ? followKeys : followCounters)(byId("prefix").value, signal);
}

const wait = (signal) => Promise.race([
  sleep(EVERY_MS), new Promise((done) => signal.addEventListener("abort", done, { once: true })),
]);

/** Lists the keys, then waits for their changes. */
async function followKeys(prefix, signal) {
  const copy = new Map();
  let since = "";
  let whole = false;
  while (!signal.aborted) {
    try {
      const path = `/v1/kv?prefix=${encodeURIComponent(prefix)}${since}&timeout_ms=25000`;
      const answer = await ask("GET", path, { signal, within: 35000 });
      if (answer.reset) copy.clear();
      for (const { key, revision, value, removed } of answer.keys) {
        if (removed) copy.delete(key);
        else copy.set(key, { revision, value, isNew: whole });
      }
      since = `&since=${encodeURIComponent(answer.since)}`;
      if (!answer.more) whole = true;
      if (whole || copy.size >= ROWS_MAX) showKeys(copy, whole);
      if (!whole && copy.size >= ROWS_MAX) return;
    } catch (error) {
      if (signal.aborted) return;
      byId("found").textContent = error instanceof Refused ? error.message : "No answer; trying again";
      await wait(signal);
    }
  }
}

function showKeys(copy, whole) {
  const names = [...copy.keys()].sort().slice(0, ROWS_MAX);
  byId("found").textContent = whole && copy.size <= ROWS_MAX
    ? `${copy.size} keys, live`
    : `the first ${ROWS_MAX} keys; type more of the name to follow them`;
  byId("data").tBodies[0].replaceChildren(...names.map((name) => {
    const entry = copy.get(name);
    const { text } = readable(entry.value);
    const shown = text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}…` : text;
    const open = element("button", { type: "button", className: "link", textContent: name });
    open.onclick = () => edit(name, entry);
    const row = element("tr", { className: entry.isNew ? "new" : "" }, element("td", {}, open),
      element("td", { textContent: entry.revision }), element("td", { textContent: shown }));
    entry.isNew = false;
    return row;
  }));
}

function edit(name, entry) {
  const { text, isText } = entry ? readable(entry.value) : { text: "", isText: true };
  const key = element("input", { id: "key", value: name ?? "", readOnly: Boolean(entry), required: true });
  const value = element("textarea", { id: "value", value: text, readOnly: !isText });
  const revision = entry?.revision ?? 0;
  const path = () => `/v1/kv/${encodeURIComponent(key.value)}?expect=${revision}`;
  const may = ROLES.indexOf(state.role) > 0;
  const buttons = [];
  if (may && isText) {
    buttons.push({ name: "Save", run: () => ask("PUT", path(), { body: value.value }).then(close) });
  }
  if (may && entry) {
    buttons.push({ name: "Remove the key", danger: true, run: () => ask("DELETE", path()).then(close) });
  }
  dialog({
    title: entry ? "Key" : "New key",
    text: entry ? [`Revision ${revision}. It is saved only if nobody has changed it meanwhile.`] : [],
    fields: [element("label", {}, "Name ", key), element("label", {}, "Value ", value)],
    line: () => command("kv", "put", key.value, value.value, "--expect", revision),
    buttons,
  });
}

async function followCounters(prefix, signal) {
  while (!signal.aborted) {
    try {
      const path = `/v1/counters?prefix=${encodeURIComponent(prefix)}`;
      const { counters, more } = await ask("GET", path, { signal });
      byId("found").textContent = more ? `the first ${counters.length} counters` : `${counters.length} counters, live`;
      byId("data").tBodies[0].replaceChildren(...counters.slice(0, ROWS_MAX).map(({ name, value }) => {
        const open = element("button", { type: "button", className: "link", textContent: name });
        open.onclick = () => count(name);
        return element("tr", {}, element("td", {}, open), element("td"), element("td", { textContent: value }));
      }));
    } catch (error) {
      if (signal.aborted) return;
      byId("found").textContent = error instanceof Refused ? error.message : "No answer; trying again";
    }
    await wait(signal);
  }
}

function count(name) {
  const counter = element("input", { id: "key", value: name ?? "", readOnly: Boolean(name), required: true });
  const by = element("input", { id: "value", type: "number", value: "1", step: "1" });
  const path = () => `/v1/counters/${encodeURIComponent(counter.value)}?add=${encodeURIComponent(by.value)}`;
  const may = ROLES.indexOf(state.role) > 0;
  // A retry with the same key does not count twice.
  const headers = { "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  dialog({
    title: name ? "Counter" : "New counter",
    fields: [element("label", {}, "Name ", counter), element("label", {}, "Add ", by)],
    line: () => command("counter", "add", counter.value, by.value),
    buttons: may ? [{ name: "Add", run: () => ask("POST", path(), { headers }).then(close) }] : [],
  });
}

byId("new").onclick = () => (byId("kind").value === "keys" ? edit(null, null) : count(null));
byId("kind").onchange = restart;
byId("prefix").oninput = restart;
byId("search").onsubmit = (event) => event.preventDefault();

setInterval(showAge, 500);
follow();
followRest();
restart();

// The playground's controls. Whatever comes from a link or a schedule is inserted as text, never as
// markup. `../src/request.rs` defines the requests and replies.

/**
 * @typedef {{ mutation: string | null, guarantees_only: boolean }} Rules
 * @typedef {{ name: string, title: string, paragraphs: string[], frames: string[], mutation: string, schedule: string }} Lesson
 * @typedef {{ kind: "run", origin: string, schedule: string, violation: string | null, remarks: string[], viewer: string | null }} Run
 * @typedef {{ kind: "mutations", mutations: [string, string][] }} Mutations
 * @typedef {Run | Mutations | { kind: "progress", text: string } | { kind: "error", text: string }} Reply
 */

const SCHEDULE_CHARACTERS_MAX = 500_000;
/** A message may quote a word of any length from the schedule. */
const STATUS_CHARACTERS_MAX = 1_000;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const mutationMenu = /** @type {HTMLSelectElement} */ (byId("mutation"));
const guaranteesOnly = /** @type {HTMLInputElement} */ (byId("guarantees-only"));
const firstSeed = /** @type {HTMLInputElement} */ (byId("first-seed"));
const editor = /** @type {HTMLTextAreaElement} */ (byId("schedule"));
const link = /** @type {HTMLInputElement} */ (byId("link"));
const workbench = /** @type {HTMLDetailsElement} */ (byId("workbench"));
const viewer = /** @type {HTMLIFrameElement} */ (byId("viewer"));

/** @type {Lesson[]} */
const lessons = JSON.parse(byId("lesson-data").textContent);
// A page from a file may start a worker only from a blob.
const workerUrl = URL.createObjectURL(
  new Blob([byId("worker").textContent], { type: "text/javascript" }),
);

/** @type {Worker | undefined} */
let worker;
/** Whether the latest run had all rules, which a link to it must keep. */
let isRestored = false;
let viewerPage = "";

/**
 * Shows a message. Any state but `running` also ends the current request.
 * @param {"idle" | "running" | "passed" | "broken" | "error"} state
 * @param {string} text
 */
function setStatus(state, text) {
  const isRunning = state === "running";
  if (!isRunning) worker?.terminate();

  byId("status").className = state;
  byId("status").textContent = text.slice(0, STATUS_CHARACTERS_MAX);
  byId("progress").hidden = !isRunning;
  byId("stop").hidden = !isRunning;
  viewer.hidden = true;
}

/**
 * Sends a request to a new simulator, in place of the current one.
 * @param {unknown} request
 */
function send(request) {
  worker?.terminate();
  worker = new Worker(workerUrl);
  worker.addEventListener("message", ({ data }) => receive(data));
  worker.addEventListener("error", () =>
    setStatus("error", "This browser can't run the simulator."),
  );
  worker.postMessage({ base64: byId("module").textContent, request });

  link.hidden = true;
  setStatus("running", "Running.");
}

/** @param {Reply} reply */
function receive(reply) {
  if (reply.kind === "progress") setStatus("running", reply.text);
  else if (reply.kind === "error") setStatus("error", reply.text);
  else if (reply.kind === "run") showRun(reply);
  else start(reply);
}

/** @param {Run} run */
function showRun(run) {
  // The visitor's own text keeps its comments.
  if (run.origin) editor.value = run.schedule;

  // The viewer has the details that follow the first clause.
  const [, checker, cause] = /^(.*?): ([^;]*)/.exec(run.violation ?? "") ?? [];
  const isUnexpected = checker === "expectation";
  let verdict = checker ? `the check “${checker}” fails: ${cause}.` : "this run passes.";
  if (isUnexpected) verdict = `the run misses its situation: ${cause}. Change or remove that line.`;

  const failure = isUnexpected ? "error" : "broken";
  const condition = isRestored ? "With the rule restored," : "Without the rule,";
  setStatus(
    run.violation ? failure : "passed",
    [run.origin, condition, verdict, ...run.remarks].join(" ").trim(),
  );

  viewer.hidden = !run.viewer;
  viewerPage = run.viewer ?? "";
  loadViewer();
}

/** The viewer measures its own layout, so it must be visible when it loads. */
function loadViewer() {
  if (workbench.open) viewer.srcdoc = viewerPage;
}

/** Keeps the frame as high as the viewer, so that the page has only one scroll bar. */
function fitViewer() {
  const content = viewer.contentDocument?.body;
  if (!content) return;

  const resize = () => {
    viewer.height = String(content.scrollHeight + 1);
  };
  new ResizeObserver(resize).observe(content);
}

/**
 * Returns the rules of the next run. With the rule restored, all checkers must pass.
 * @param {"broken" | "restored"} rule
 * @returns {Rules}
 */
function selectRules(rule) {
  isRestored = rule === "restored";
  if (isRestored) return { mutation: null, guarantees_only: false };
  return { mutation: mutationMenu.value, guarantees_only: guaranteesOnly.checked };
}

/**
 * @param {string} text
 * @param {"broken" | "restored"} rule
 */
function runSchedule(text, rule) {
  if (text.length > SCHEDULE_CHARACTERS_MAX) {
    const limit = SCHEDULE_CHARACTERS_MAX.toLocaleString("en");
    setStatus("error", `The schedule has more than ${limit} characters; shorten it.`);
    return;
  }

  editor.value = text;
  send({ schedule: { rules: selectRules(rule), text: text.toWellFormed() } });
}

/** @param {SubmitEvent} event */
function search(event) {
  event.preventDefault();
  leaveLesson();
  send({ search: { rules: selectRules("broken"), first_seed: firstSeed.valueAsNumber } });
}

function share() {
  const address = new URL(location.href);
  address.hash = new URLSearchParams({
    mutation: mutationMenu.value,
    rule: isRestored ? "restored" : "broken",
    checkers: guaranteesOnly.checked ? "guarantees" : "all",
    schedule: editor.value,
  }).toString();

  link.value = address.href;
  link.hidden = false;
  link.select();
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {(string | Node)[]} children
 */
function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

/**
 * Renders a paragraph of Markdown that has only bold text and code.
 * @param {string} markdown
 */
function paragraph(markdown) {
  const parts = markdown.split(/(\*\*.*?\*\*|`.*?`)/s).map((part) => {
    if (part.startsWith("**")) return element("b", part.replaceAll("*", ""));
    return part.startsWith("`") ? element("code", part.replaceAll("`", "")) : part;
  });
  return element("p", ...parts);
}

/** @param {Lesson | undefined} current */
function showLesson(current) {
  const links = lessons.map((lesson) => {
    const anchor = element("a", lesson.title);
    anchor.href = `#lesson=${lesson.name}`;
    anchor.ariaCurrent = lesson === current ? "page" : null;
    if (lesson === current) anchor.addEventListener("click", openLink);
    return anchor;
  });
  byId("lessons").replaceChildren(...links);

  const paragraphs = current?.paragraphs.map(paragraph) ?? [];
  byId("rule").replaceChildren(...paragraphs.slice(0, 1));
  byId("lesson").replaceChildren(...paragraphs.slice(1));

  // The frames are part of the build, and never come from a link.
  byId("frames").innerHTML = current?.frames.join("") ?? "";
  if (!current) workbench.open = true;
}

/** Removes a lesson's text, which describes only its own run. */
function leaveLesson() {
  history.replaceState(null, "", "#");
  showLesson(undefined);
}

function describeMutation() {
  byId("description").replaceChildren(
    ...paragraph(mutationMenu.selectedOptions[0].title).childNodes,
  );
}

/** Opens the lesson, schedule or seed that the address names. */
function openLink() {
  const fields = new URLSearchParams(location.hash.slice(1));
  const named = lessons.find(({ name }) => name === fields.get("lesson")?.toLowerCase());
  const lesson = fields.size === 0 ? lessons[0] : named;
  showLesson(lesson);

  const mutation = lesson?.mutation ?? fields.get("mutation");
  const selected = (mutation ?? lessons[0].mutation).toLowerCase();
  const option = [...mutationMenu.options].find(({ value }) => value.toLowerCase() === selected);
  if (option) option.selected = true;
  guaranteesOnly.checked = Boolean(lesson) || fields.get("checkers") === "guarantees";
  describeMutation();

  const rule = mutation && fields.get("rule") !== "restored" ? "broken" : "restored";
  const schedule = lesson?.schedule ?? fields.get("schedule");
  const seed = Number(fields.get("seed") ?? Number.NaN);
  if (!option) {
    setStatus("error", `The link names an unknown bug: ${mutation}`);
  } else if (schedule !== null) {
    runSchedule(schedule, rule);
  } else if (Number.isSafeInteger(seed) && seed >= 0) {
    send({ seed: { rules: selectRules(rule), seed } });
  } else if (fields.has("lesson") || fields.has("seed")) {
    setStatus("error", "The link names no valid lesson or seed.");
  } else {
    setStatus("idle", "Open a lesson, or choose a bug and find a failing run.");
  }
}

/**
 * Enables the controls, once the simulator has listed its mutations.
 * @param {Mutations} reply
 */
function start({ mutations }) {
  for (const [name, description] of mutations) {
    const option = new Option(name);
    option.title = description;
    mutationMenu.add(option);
  }

  mutationMenu.addEventListener("change", describeMutation);
  mutationMenu.addEventListener("change", leaveLesson);
  workbench.addEventListener("toggle", loadViewer);
  viewer.addEventListener("load", fitViewer);
  byId("search").addEventListener("submit", search);
  byId("run-broken").addEventListener("click", () => runSchedule(editor.value, "broken"));
  byId("run-restored").addEventListener("click", () => runSchedule(editor.value, "restored"));
  byId("share").addEventListener("click", share);
  byId("stop").addEventListener("click", () => setStatus("idle", "Stopped."));
  addEventListener("hashchange", openLink);
  openLink();
}

send("mutations");

// The playground's controls. The address always holds their inputs, and a verdict is shown only for
// those. Whatever comes from a link or a schedule is inserted as text, never as markup.
// `../src/request.rs` defines the requests and replies.

import { fragmentOf, readFragment } from "./address.js";

/**
 * @typedef {import("./address.js").Inputs} Inputs
 * @typedef {{ name: string, title: string, paragraphs: string[], frames: string[], mutation: string, schedule: string }} Lesson
 * @typedef {{ kind: "run", schedule: string, violation: [string, string] | null, blames_schedule: boolean, remarks: string[], viewer: string | null }} Run
 * @typedef {{ kind: "found", seed: number, schedule: string }} Found
 * @typedef {{ kind: "mutations", mutations: [string, string][] }} Mutations
 * @typedef {Run | Found | Mutations | { kind: "progress", text: string, seed: number | null } | { kind: "error", text: string }} Reply
 */

const SCHEDULE_CHARACTERS_MAX = 500_000;
/** A message may quote a word of any length from the schedule. */
const STATUS_CHARACTERS_MAX = 1_000;
/** A long schedule may have a remark for each line. */
const REMARKS_MAX = 200;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const mutationMenu = /** @type {HTMLSelectElement} */ (byId("mutation"));
const guaranteesOnly = /** @type {HTMLInputElement} */ (byId("guarantees-only"));
const firstSeed = /** @type {HTMLInputElement} */ (byId("first-seed"));
const editor = /** @type {HTMLTextAreaElement} */ (byId("schedule"));
const link = /** @type {HTMLInputElement} */ (byId("link"));
const workbench = /** @type {HTMLDetailsElement} */ (byId("workbench"));

/** @type {Lesson[]} */
const lessons = JSON.parse(byId("lesson-data").textContent);
// A page from a file may start a worker only from a blob.
const workerUrl = URL.createObjectURL(
  new Blob([byId("worker").textContent], { type: "text/javascript" }),
);

/** @type {Worker | undefined} */
let worker;
/** @type {Inputs} */
let inputs = { mutation: lessons[0].mutation, rule: "broken", checkers: "all" };
/** Whether the inputs have changed since the latest run. */
let isDraft = false;
/** Whether a button has started the current request, so that its result should come into view. */
let isAwaited = false;
let viewerPage = "";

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
 * Returns a text with its parts between backticks as code.
 * @param {string} text
 */
function withCode(text) {
  return text.split(/`(.*?)`/s).map((part, i) => (i % 2 ? element("code", part) : part));
}

/**
 * Renders a paragraph of Markdown that has only bold text and code.
 * @param {string} markdown
 */
function paragraph(markdown) {
  const parts = markdown.split(/\*\*(.*?)\*\*/s).flatMap((part, i) => {
    return i % 2 ? [element("b", ...withCode(part))] : withCode(part);
  });
  return element("p", ...parts);
}

// Results.

/**
 * Replaces the result by a message. Any state but `running` also ends the current request.
 * @param {"idle" | "running" | "passed" | "broken" | "error"} state
 * @param {string} text
 */
function setStatus(state, text) {
  const isRunning = state === "running";
  if (!isRunning) worker?.terminate();

  // A button that disappears would take the keyboard's focus with it.
  if (!isRunning && document.activeElement === byId("stop")) byId("run-broken").focus();

  const ellipsis = text.length > STATUS_CHARACTERS_MAX ? "…" : "";
  byId("status").className = state;
  byId("status").replaceChildren(...withCode(text.slice(0, STATUS_CHARACTERS_MAX) + ellipsis));
  byId("progress").hidden = !isRunning;
  byId("stop").hidden = !isRunning;
  byId("remarks").hidden = true;
  showViewer("");

  if (isAwaited && !isRunning) byId("result").scrollIntoView({ block: "nearest" });
}

/** @param {string} text A message that may name a line of the schedule. */
function showMistake(text) {
  const [, number] = /\bline (\d+):/.exec(text) ?? [];
  const lines = editor.value.split("\n");
  const index = Number(number) - 1;

  if (index in lines) {
    const start = lines.slice(0, index).reduce((sum, line) => sum + line.length + 1, 0);
    editor.setSelectionRange(start, start + lines[index].length);
    editor.focus({ preventScroll: true });

    const lineHeight = Number.parseFloat(getComputedStyle(editor).lineHeight);
    editor.scrollTo(0, (index + 1) * lineHeight - editor.clientHeight / 2);
  }
  setStatus("error", text);
}

/**
 * @param {string} text
 * @param {number | null} seed The seed of a search, from which it continues after a stop.
 */
function showProgress(text, seed) {
  if (seed !== null) firstSeed.valueAsNumber = seed;
  setStatus("running", text);
}

/** @param {Run} run */
function showRun(run) {
  if (inputs.seed !== undefined) editor.value = run.schedule;

  // The viewer has the details that follow the first clause.
  const [checker, message] = run.violation ?? [];
  const condition = inputs.rule === "restored" ? "With the rule restored" : "Without the rule";
  const verdict = checker
    ? `the check “${checker}” fails: ${message?.split(";")[0]}`
    : "this run passes";

  if (run.blames_schedule) {
    showMistake(`Change or remove a line of the schedule. No rule is broken, but ${message}.`);
  } else if (checker === "liveness" && inputs.rule === "restored" && inputs.seed === undefined) {
    const causes = "missing or slow links, or wiped disks";
    setStatus(
      "error",
      `The cluster makes no progress, although it has all its rules. The schedule may prevent that, as with ${causes}.`,
    );
  } else {
    setStatus(checker ? "broken" : "passed", `${describeOrigin()}${condition}, ${verdict}.`);
  }

  showRemarks(run.remarks);
  showViewer(run.viewer ?? "");
}

function describeOrigin() {
  if (inputs.seed !== undefined) return `This is seed ${inputs.seed}. `;
  return inputs.from === undefined ? "" : `This run was shrunk from seed ${inputs.from}. `;
}

/** @param {string[]} remarks */
function showRemarks(remarks) {
  const [summary, list] = byId("remarks").children;
  const items = remarks.slice(0, REMARKS_MAX).map((text) => element("li", ...withCode(text)));

  summary.textContent = `Remarks on this run (${remarks.length})`;
  list.replaceChildren(...items);
  byId("remarks").hidden = remarks.length === 0;
  byId("remarks").toggleAttribute("open", remarks.length === 1);
}

/**
 * Shows a page of the viewer, or none. The viewer measures its own layout, so it loads only once it
 * is visible. It gets a new frame, because loading a page into an old one adds to the history.
 * @param {string} page
 */
function showViewer(page) {
  viewerPage = page;
  const frame = Object.assign(element("iframe"), { id: "viewer", title: "Trace viewer" });
  frame.hidden = !page;
  if (page && workbench.open) frame.srcdoc = page;
  if (page || !byId("viewer").hidden) byId("viewer").replaceWith(frame);
}

// Requests.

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

  setStatus("running", "Running.");
  if (isAwaited) byId("result").scrollIntoView({ block: "nearest" });
}

/** @param {Reply} reply */
function receive(reply) {
  if (reply.kind === "progress") showProgress(reply.text, reply.seed);
  else if (reply.kind === "error") showMistake(reply.text);
  else if (reply.kind === "found") runWith({ schedule: reply.schedule, from: String(reply.seed) });
  else if (reply.kind === "run") showRun(reply);
  else start(reply);
}

/** Returns the rules of the inputs. With the rule restored, all checkers must pass. */
function rules() {
  if (inputs.rule === "restored") return { mutation: null, guarantees_only: false };
  return { mutation: inputs.mutation, guarantees_only: inputs.checkers === "guarantees" };
}

function runInputs() {
  const { seed, from, schedule } = inputs;
  isDraft = false;

  if (seed !== undefined) {
    send({ seed: { rules: rules(), seed: Number(seed) } });
  } else if (!schedule) {
    setStatus("idle", "Open a lesson, or choose a bug and find a failing run.");
  } else if (schedule.length > SCHEDULE_CHARACTERS_MAX) {
    const limit = SCHEDULE_CHARACTERS_MAX.toLocaleString("en");
    setStatus("error", `The schedule has more than ${limit} characters; shorten it.`);
  } else {
    const shrunk_from = from === undefined ? null : Number(from);
    send({ schedule: { rules: rules(), text: schedule.toWellFormed(), shrunk_from } });
  }
}

// Inputs.

/**
 * Changes the inputs, and the controls with them.
 * @param {Inputs} changed
 */
function showInputs(changed) {
  if (changed.lesson !== inputs.lesson || !changed.lesson) showLesson(changed.lesson);
  inputs = changed;

  mutationMenu.value = inputs.mutation;
  byId("description").replaceChildren(...withCode(mutationMenu.selectedOptions[0].title));
  guaranteesOnly.checked = inputs.checkers === "guarantees";
  link.hidden = true;

  // The text of a seed arrives with its run.
  const text = inputs.schedule ?? "";
  if (inputs.seed === undefined && editor.value !== text) editor.value = text;
}

/**
 * Changes some inputs, and the address with them. Back returns to the previous run.
 * @param {Partial<Inputs>} changes
 */
function change(changes) {
  showInputs({ ...inputs, ...changes });

  const fragment = fragmentOf(inputs);
  const replaces = isDraft || fragment === location.hash;
  history[replaces ? "replaceState" : "pushState"](null, "", fragment);
}

/**
 * Changes some inputs without running them, which ends the verdict.
 * @param {Partial<Inputs>} changes
 */
function edit(changes) {
  isAwaited = false;
  setStatus("idle", "The inputs have changed. Run them for a verdict.");
  change(changes);
  isDraft = true;
}

/** @param {Partial<Inputs>} changes */
function runWith(changes) {
  isAwaited = true;
  change(changes);
  runInputs();
}

/** @param {SubmitEvent} event */
function useSeed(event) {
  event.preventDefault();

  // The seed replaces the schedule, so Back must return even to one that has not run.
  isDraft = false;
  const blank = { lesson: undefined, seed: undefined, from: undefined, schedule: undefined };
  if (event.submitter === byId("run-seed")) {
    runWith({ ...blank, rule: "broken", seed: String(firstSeed.valueAsNumber) });
    return;
  }

  edit({ ...blank, rule: "broken" });
  isAwaited = true;
  send({ search: { rules: rules(), first_seed: firstSeed.valueAsNumber } });
}

function share() {
  // The sender should see what the receiver will.
  if (isDraft) runWith({});

  link.value = new URL(fragmentOf(inputs), location.href).href;
  link.hidden = false;
  link.select();
}

/** @param {string | undefined} name */
function showLesson(name) {
  const lesson = lessons.find((it) => it.name === name);
  for (const anchor of byId("lessons").querySelectorAll("a")) {
    anchor.ariaCurrent = anchor.hash === `#lesson=${name}` ? "page" : null;
  }

  const paragraphs = lesson?.paragraphs.map(paragraph) ?? [];
  byId("rule").replaceChildren(...paragraphs.slice(0, 1));
  byId("lesson").replaceChildren(...paragraphs.slice(1));

  // The frames are part of the build, and never come from a link.
  byId("frames").innerHTML = lesson?.frames.join("") ?? "";
  if (!lesson) workbench.open = true;
}

/**
 * Returns the inputs that the address names, or what is wrong with it.
 * @returns {Inputs | string}
 */
function readAddress() {
  const fields = readFragment(location.hash || `#lesson=${lessons[0].name}`);
  if (!fields) return "The link is damaged. It may have been cut; ask for the whole link.";

  const lesson = lessons.find(({ name }) => name === fields.lesson?.toLowerCase());
  const isSeed = (/** @type {string} */ text) => /^\d+$/.test(text) && Number.isSafeInteger(+text);
  const hasValidSeeds = [fields.seed, fields.from].every((it) => it === undefined || isSeed(it));
  if ((fields.lesson !== undefined && !lesson) || !hasValidSeeds) {
    return "The link names no valid lesson or seed.";
  }

  const named = fields.mutation ?? lesson?.mutation;
  const selected = (named ?? lessons[0].mutation).toLowerCase();
  const option = [...mutationMenu.options].find(({ value }) => value.toLowerCase() === selected);
  if (!option) return `The link names an unknown bug: ${named}`;

  const schedule = fields.schedule ?? lesson?.schedule;
  return {
    lesson: lesson?.name,
    mutation: option.value,
    rule: named && fields.rule !== "restored" ? "broken" : "restored",
    checkers: fields.checkers ?? (lesson ? "guarantees" : "all"),
    seed: schedule === undefined ? fields.seed : undefined,
    from: fields.from,
    schedule,
  };
}

function openAddress() {
  const named = readAddress();
  if (typeof named === "string") {
    showInputs({ mutation: inputs.mutation, rule: "broken", checkers: "all" });
    isAwaited = true;
    setStatus("error", named);
    return;
  }

  // Only a lesson as it was written is clear without its verdict.
  showInputs(named);
  isAwaited = !/^(#lesson=[^&]*)?$/.test(location.hash);
  workbench.open ||= isAwaited;
  if (named.seed ?? named.from) firstSeed.value = named.seed ?? named.from ?? "";
  runInputs();
}

/**
 * Enables the controls, once the simulator has listed its mutations.
 * @param {Mutations} reply
 */
function start({ mutations }) {
  for (const [name, description] of mutations) {
    mutationMenu.add(Object.assign(new Option(name), { title: description }));
  }
  for (const { name, title } of lessons) {
    byId("lessons").append(Object.assign(element("a", title), { href: `#lesson=${name}` }));
  }

  // A lesson's text describes only its own bug.
  mutationMenu.addEventListener("change", () => {
    edit({ mutation: mutationMenu.value, rule: "broken", lesson: undefined });
    mutationMenu.scrollIntoView({ block: "nearest" });
  });
  guaranteesOnly.addEventListener("change", () => {
    edit({ checkers: guaranteesOnly.checked ? "guarantees" : "all" });
  });
  editor.addEventListener("input", () => {
    edit({ schedule: editor.value, seed: undefined, from: undefined });
  });

  workbench.addEventListener("toggle", () => showViewer(viewerPage));
  byId("search").addEventListener("submit", useSeed);
  byId("run-broken").addEventListener("click", () => runWith({ rule: "broken" }));
  byId("run-restored").addEventListener("click", () => runWith({ rule: "restored" }));
  byId("share").addEventListener("click", share);
  byId("stop").addEventListener("click", () => {
    isDraft = true;
    const isSearch = inputs.seed === undefined && inputs.schedule === undefined;
    setStatus("idle", isSearch ? `Stopped at seed ${firstSeed.value}.` : "Stopped.");
  });
  addEventListener("hashchange", openAddress);
  openAddress();
}

send("mutations");

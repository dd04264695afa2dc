// The live table of keys or counters. Values may be secret or large, so the value of a key is
// downloaded only on request.

import { ApiError, request } from "./api.js";
import { byId, element, find, revealed, showText, updateChildren } from "./dom.js";
import { editCounter, editKey, openKey } from "./editor.js";
import { count, escape, formatDuration } from "./format.js";
import { readKey } from "./keys.js";
import { repeat } from "./retry.js";
import { isDataStale, POLL_INTERVAL_MS, state } from "./state.js";
import { fromBase64, preview } from "./values.js";

/** @import { Integer } from "./api.js" */
/** @import { Key } from "./keys.js" */
/**
 * A listed key. `expiresAt` is on the scale of `performance.now`.
 * @typedef {{ key: Key, expiresAt: number, row?: HTMLElement, value?: ValueCell,
 *   isNew: boolean }} Entry
 */

/** The maximum number of keys that are listed and watched. */
const ROWS_MAX = 500;
/** The delay between long polls, which return at once while keys keep changing. */
const WATCH_INTERVAL_MS = 200;
/** The characters that need no escape in a value: spaces, and the parts of emoji. */
const ORDINARY_IN_VALUES = [" ", "\u200d", "\ufe0f"];

const body = find("#data tbody", HTMLElement);
const kind = find("#kind", HTMLSelectElement);
const prefixField = find("#prefix", HTMLInputElement);
let watchController = new AbortController();
/** The state of the list, in words, and whether the rows are outdated. */
let status = { text: "", hasFailed: false };
/** The name in the last row, if the list is truncated. */
let lastName = /** @type {string | undefined} */ (undefined);
/** The number of the user's edits, each of which outdates a list that is too long to watch. */
let edits = 0;

/** Opens the dialog for a new item of the selected kind. */
export const createItem = () => (kind.value === "keys" ? editKey() : editCounter());

/** Cancels the current watch, and starts one for the selected kind and prefix. */
export function restartWatch() {
  watchController.abort();
  watchController = new AbortController();
  body.replaceChildren();
  lastName = undefined;
  showListStatus({ text: "", hasFailed: false });
  byId("data").dataset.kind = kind.value;
  if (!state.store) return;

  const query = `prefix=${encodeURIComponent(prefixField.value.toWellFormed())}`;
  (kind.value === "keys" ? watchKeys : pollCounters)(query, watchController.signal);
}

/**
 * Makes a long list show the user's change of a key or counter. If the list is truncated before
 * the name, the name becomes the prefix.
 * @param {string} name
 */
export function showEdit(name) {
  edits += 1;
  if (lastName !== undefined && name > lastName && name.startsWith(prefixField.value)) {
    prefixField.value = name;
    restartWatch();
  }
}

export function showListStatus(current = status) {
  status = current;
  const cause = state.isStale ? "this member does not report" : "the cluster is unavailable";
  showText("found", isDataStale() ? `Stale: ${cause}, so the list is not updated` : status.text);
  byId("data").classList.toggle("stale", isDataStale() || status.hasFailed);
}

/**
 * Requests a page of the list. Shows an error before throwing it.
 * @param {string} path
 * @param {string} field
 * @param {AbortSignal} signal
 */
async function requestPage(path, field, signal) {
  try {
    const page = await request("GET", path, field, { signal, timeoutMs: 35000 });
    signal.throwIfAborted();
    return page;
  } catch (error) {
    const text = error instanceof ApiError ? escape(error.message) : "No response; retrying";
    if (!signal.aborted) showListStatus({ text, hasFailed: true });
    throw error;
  }
}

/**
 * Lists the keys, then long-polls for changes. Only a complete listing can be watched, so one that
 * is too long is cut off, and repeated after each of the user's edits.
 * @param {string} query
 * @param {AbortSignal} signal
 */
function watchKeys(query, signal) {
  /** @type {Map<string, Entry>} */
  const mirror = new Map();
  /** The entries of the listing that was cut off, whose rows the next one reuses. */
  let cutOff = new Map(mirror);
  let cutOffAtEdits = -1;
  let since = "";
  let isComplete = false;

  const update = async () => {
    if (cutOffAtEdits === edits) return;
    const editsBefore = edits;

    // After a failure, don't wait for a change before the list is shown as live again.
    const timeoutMs = status.hasFailed ? 3000 : 25000;
    const path = `v1/kv?${query}${since}&values=false&timeout_ms=${timeoutMs}`;
    /** @type {{ keys: Key[], since: string, reset: boolean, more: boolean }} */
    const page = await requestPage(path, "since", signal);

    if (page.reset) {
      mirror.clear();
      isComplete = false;
    }
    for (const key of page.keys) {
      const entry = mirror.get(key.key) ?? cutOff.get(key.key);
      if (key.removed) mirror.delete(key.key);
      else mirror.set(key.key, { ...entry, key, expiresAt: expiryOf(key), isNew: isComplete });
    }
    since = `&since=${encodeURIComponent(page.since)}`;
    isComplete ||= !page.more;

    if (isComplete) {
      cutOff.clear();
      showKeys(mirror, ", live");
    } else if (mirror.size > ROWS_MAX) {
      const time = new Date().toTimeString().slice(0, 8);
      showKeys(mirror, ` as of ${time}; enter a longer prefix to watch them`);
      cutOff = new Map(mirror);
      cutOffAtEdits = editsBefore;
      since = "";
    }
  };

  repeat(update, WATCH_INTERVAL_MS, signal);
  repeat(() => countDown(mirror), POLL_INTERVAL_MS, signal);
}

/** @param {Key | undefined} key */
const expiryOf = (key) => performance.now() + (key?.ttl_ms ?? Infinity);

/**
 * @param {Map<string, Entry>} mirror
 * @param {string} freshness The text after the number of keys.
 */
function showKeys(mirror, freshness) {
  const entries = [...mirror.values()].sort((a, b) => (a.key.key < b.key.key ? -1 : 1));
  const rows = entries.slice(0, ROWS_MAX).map(keyRow);
  const isPartial = rows.length < entries.length;
  lastName = isPartial ? entries[ROWS_MAX - 1].key.key : undefined;
  const text = `${isPartial ? "the first " : ""}${count(rows.length, "key")}${freshness}`;
  showListStatus({ text, hasFailed: false });

  // Existing rows stay in place, and so keep the focus and the selection.
  const kept = new Set(/** @type {Element[]} */ (rows));
  Array.from(body.children)
    .filter((row) => !kept.has(row))
    .forEach((row) => row.remove());
  rows.forEach((row, index) => {
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
  });
}

/**
 * Creates or updates the row of a key.
 * @param {Entry} entry
 */
function keyRow(entry) {
  const { key, expiresAt, isNew } = entry;
  const value = (entry.value ??= new ValueCell(key.key));
  const row = (entry.row ??= createRow(key.key, openKey, [
    element("td", { className: "revision" }),
    element("td", { className: "ttl" }),
    value.cell,
  ]));
  const [, revision, ttl] = row.children;
  if (revision.textContent === String(key.revision)) return row;
  revision.textContent = String(key.revision);
  ttl.textContent = key.ttl_ms === undefined ? "" : formatTtl(expiresAt);
  value.refresh();
  row.classList.toggle("new", isNew);
  row.onanimationend = () => row.classList.remove("new");
  return row;
}

/** A table cell with a button that shows or hides the value of a key. */
class ValueCell {
  button = element("button", { type: "button", className: "link", onclick: () => this.toggle() });
  output = element("code");
  cell = element("td", { className: "value" }, this.button, this.output);
  isShown = false;
  isLoading = false;
  isOutdated = false;

  /** @param {string} name */
  constructor(name) {
    this.name = name;
    this.setLabel("Show");
  }

  /** @param {string} verb */
  setLabel(verb) {
    this.button.textContent = verb;
    this.button.ariaLabel = `${verb} the value of ${escape(this.name)}`;
  }

  toggle() {
    this.isShown = !this.isShown;
    this.cell.classList.toggle("shown", this.isShown);
    this.setLabel(this.isShown ? "Hide" : "Show");
    this.output.replaceChildren(this.isShown ? element("i", {}, "Loading…") : "");
    this.refresh();
  }

  /** Downloads the value if it is shown. At most one request is in flight. */
  async refresh() {
    this.isOutdated = true;
    while (this.isShown && this.isOutdated && !this.isLoading) {
      [this.isLoading, this.isOutdated] = [true, false];
      const content = await readKey(this.name).then(
        (key) => revealed(preview(fromBase64(key?.value ?? "")), ORDINARY_IN_VALUES),
        ({ message }) => [element("i", { title: escape(message) }, `Failed: ${escape(message)}`)],
      );
      this.isLoading = false;
      if (this.isShown) this.output.replaceChildren(...content);
    }
  }
}

/**
 * @param {string} name
 * @param {(name: string) => void} open
 * @param {HTMLElement[]} cells The cells after the name.
 */
function createRow(name, open, cells) {
  const button = element(
    "button",
    { type: "button", className: "link", title: escape(name), onclick: () => open(name) },
    ...revealed(name),
  );
  return element("tr", {}, element("td", { className: "name" }, button), ...cells);
}

/** @param {number} expiresAt */
const formatTtl = (expiresAt) => formatDuration(Math.max(1000, expiresAt - performance.now()));

/**
 * Updates the remaining TTLs. A renewal does not notify watchers, so a key that outlives its listed
 * TTL is read again.
 * @param {Map<string, Entry>} mirror
 */
async function countDown(mirror) {
  const READS_MAX = 4;
  const entries = [...mirror.values()].filter(({ row, expiresAt }) => row && expiresAt < Infinity);
  entries.sort((a, b) => a.expiresAt - b.expiresAt);

  const overdue = entries.filter(
    ({ expiresAt }) => expiresAt < performance.now() && !isDataStale(),
  );
  await Promise.all(
    overdue.slice(0, READS_MAX).map(async (entry) => {
      entry.expiresAt = expiryOf(await readKey(entry.key.key, { values: false }));
    }),
  );

  // A key may have changed during the reads.
  for (const { row, expiresAt } of entries.filter((it) => mirror.get(it.key.key) === it)) {
    row
      ?.querySelector(".ttl")
      ?.replaceChildren(expiresAt < Infinity ? formatTtl(expiresAt) : "expired");
  }
}

/**
 * @param {string} query
 * @param {AbortSignal} signal
 */
function pollCounters(query, signal) {
  const update = async () => {
    /** @type {{ counters: { name: string, value: Integer }[], more: boolean }} */
    const { counters, more } = await requestPage(`v1/counters?${query}`, "counters", signal);

    const shown = counters.slice(0, ROWS_MAX);
    const isPartial = more || shown.length < counters.length;
    lastName = isPartial ? shown.at(-1)?.name : undefined;
    const text = `${isPartial ? "the first " : ""}${count(shown.length, "counter")}, live`;
    showListStatus({ text, hasFailed: false });

    const rows = shown.map(({ name, value }) =>
      createRow(name, editCounter, [element("td", {}, element("code", {}, String(value)))]),
    );
    updateChildren(body, rows);
  };
  repeat(update, POLL_INTERVAL_MS, signal);
}

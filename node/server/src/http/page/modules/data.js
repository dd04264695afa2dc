// The live table of keys or counters. Values may be secret or large, so the value of a key is
// downloaded only on request.

import { ApiError, request } from "./api.js";
import { byId, element, find, revealed, sleep, updateChildren } from "./dom.js";
import { editCounter, editKey, openKey } from "./editor.js";
import { count, escape, formatDuration } from "./format.js";
import { readKey } from "./keys.js";
import { POLL_INTERVAL_MS, state } from "./state.js";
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
/** The characters that need no escape in a value: spaces, and the parts of emoji. */
const ORDINARY_IN_VALUES = [" ", "\u200d", "\ufe0f"];

const body = find("#data tbody", HTMLElement);
const kind = find("#kind", HTMLSelectElement);
let watchController = new AbortController();
/** The state of the list, in words, and whether the rows are outdated. */
let status = { text: "", hasFailed: false };

/** Opens the dialog for a new item of the selected kind. */
export const createItem = () => (kind.value === "keys" ? editKey() : editCounter());

/** Cancels the current watch, and starts one for the selected kind and prefix. */
export function restartWatch() {
  watchController.abort();
  watchController = new AbortController();
  body.replaceChildren();
  showListStatus({ text: "", hasFailed: false });
  byId("data").dataset.kind = kind.value;
  const prefix = find("#prefix", HTMLInputElement).value.toWellFormed();
  const query = `prefix=${encodeURIComponent(prefix)}`;
  if (!state.store) return;
  (kind.value === "keys" ? watchKeys : pollCounters)(query, watchController.signal);
}

export function showListStatus(current = status) {
  status = current;
  const text =
    state.isStale && !status.hasFailed ? "Stale: the list is not being updated" : status.text;
  updateChildren(byId("found"), [new Text(text)]);
  byId("data").classList.toggle("stale", status.hasFailed);
}

/**
 * Shows why a request for the list failed, and waits until a retry is due.
 * @param {unknown} error
 */
function backOff(error) {
  const text = error instanceof ApiError ? escape(error.message) : "No response; retrying";
  showListStatus({ text, hasFailed: true });
  const isDenied = error instanceof ApiError && [401, 403].includes(error.status);
  return sleep((isDenied ? 10 : 1) * POLL_INTERVAL_MS);
}

/**
 * Lists the keys, then long-polls for changes.
 * @param {string} query
 * @param {AbortSignal} signal
 */
async function watchKeys(query, signal) {
  /** @type {Map<string, Entry>} */
  const mirror = new Map();
  let since = "";
  let isComplete = false;
  countDown(mirror, signal);
  while (!signal.aborted) {
    try {
      // After a failure, don't wait for a change before the list is shown as live again.
      const timeoutMs = status.hasFailed ? 3000 : 25000;
      const path = `v1/kv?${query}${since}&values=false&timeout_ms=${timeoutMs}`;
      /** @type {{ keys: Key[], since: string, reset: boolean, more: boolean }} */
      const page = await request("GET", path, "since", { signal, timeoutMs: 35000 });
      if (signal.aborted) return;
      if (page.reset) {
        mirror.clear();
        isComplete = false;
      }
      for (const key of page.keys) {
        const entry = mirror.get(key.key);
        if (key.removed) mirror.delete(key.key);
        else mirror.set(key.key, { ...entry, key, expiresAt: expiryOf(key), isNew: isComplete });
      }
      since = `&since=${encodeURIComponent(page.since)}`;
      isComplete ||= !page.more;
      if (!isComplete && mirror.size <= ROWS_MAX) continue;
      showKeys(mirror);
      if (!isComplete) return;
    } catch (error) {
      if (!signal.aborted) await backOff(error);
    }
  }
}

/** @param {Key | undefined} key */
const expiryOf = (key) => performance.now() + (key?.ttl_ms ?? Infinity);

/** @param {Map<string, Entry>} mirror */
function showKeys(mirror) {
  const text =
    mirror.size <= ROWS_MAX
      ? `${count(mirror.size, "key")}, live`
      : `the first ${ROWS_MAX} keys; enter a longer prefix to watch them`;
  showListStatus({ text, hasFailed: false });
  const entries = [...mirror.values()].sort((a, b) => (a.key.key < b.key.key ? -1 : 1));
  const rows = entries.slice(0, ROWS_MAX).map(keyRow);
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
 * Updates the remaining TTLs each second. A renewal does not notify watchers, so a key that
 * outlives its listed TTL is read again.
 * @param {Map<string, Entry>} mirror
 * @param {AbortSignal} signal
 */
async function countDown(mirror, signal) {
  const READS_MAX = 4;
  while (!signal.aborted) {
    await sleep(POLL_INTERVAL_MS);
    const entries = [...mirror.values()].filter(
      ({ row, expiresAt }) => row && expiresAt < Infinity,
    );
    entries.sort((a, b) => a.expiresAt - b.expiresAt);
    const overdue = entries.filter(
      ({ expiresAt }) => expiresAt < performance.now() && !state.isStale,
    );
    await Promise.allSettled(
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
}

/**
 * @param {string} query
 * @param {AbortSignal} signal
 */
async function pollCounters(query, signal) {
  while (!signal.aborted) {
    try {
      /** @type {{ counters: { name: string, value: Integer }[], more: boolean }} */
      const { counters, more } = await request("GET", `v1/counters?${query}`, "counters", {
        signal,
      });
      if (signal.aborted) return;
      const shown = counters.slice(0, ROWS_MAX);
      const total = count(shown.length, "counter");
      const isPartial = more || shown.length < counters.length;
      showListStatus({
        text: isPartial ? `the first ${total}` : `${total}, live`,
        hasFailed: false,
      });
      updateChildren(
        body,
        shown.map(({ name, value }) =>
          createRow(name, editCounter, [element("td", {}, element("code", {}, String(value)))]),
        ),
      );
      await sleep(POLL_INTERVAL_MS);
    } catch (error) {
      if (!signal.aborted) await backOff(error);
    }
  }
}

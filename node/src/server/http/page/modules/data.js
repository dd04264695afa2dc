// The live table of keys or counters.

import { ApiError, request } from "./api.js";
import { byId, element, find, sleep } from "./dom.js";
import { edit, editCounter } from "./editor.js";
import { POLL_INTERVAL_MS } from "./state.js";
import { decodeValue, VALUE_CHARS_MAX } from "./values.js";

/** @typedef {{ revision: number, value: string, isNew: boolean }} Entry */

/** The maximum number of keys that are listed and watched. */
const ROWS_MAX = 500;

let watchController = new AbortController();

/** Cancels the current watch, and starts one for the selected kind and prefix. */
export function restartWatch() {
  watchController.abort();
  watchController = new AbortController();
  const signal = watchController.signal;
  find("#data tbody", HTMLElement).replaceChildren();
  const kind = find("#kind", HTMLSelectElement).value;
  find("#data .revision", HTMLElement).textContent = kind === "keys" ? "Revision" : "";
  (kind === "keys" ? watchKeys : pollCounters)(find("#prefix", HTMLInputElement).value, signal);
}

/** @param {AbortSignal} signal */
const pause = (signal) => Promise.race([
  sleep(POLL_INTERVAL_MS), new Promise((done) => signal.addEventListener("abort", done, { once: true })),
]);

/**
 * Lists the keys, then long-polls for changes.
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
async function watchKeys(prefix, signal) {
  const mirror = new Map();
  let since = "";
  let isComplete = false;
  while (!signal.aborted) {
    try {
      const path = `/v1/kv?prefix=${encodeURIComponent(prefix)}${since}&timeout_ms=25000`;
      const page = await request("GET", path, { signal, timeoutMs: 35000 });
      if (page.reset) mirror.clear();
      for (const { key, revision, value, removed } of page.keys) {
        if (removed) mirror.delete(key);
        else mirror.set(key, { revision, value, isNew: isComplete });
      }
      since = `&since=${encodeURIComponent(page.since)}`;
      if (!page.more) isComplete = true;
      if (isComplete || mirror.size >= ROWS_MAX) showKeys(mirror, isComplete);
      if (!isComplete && mirror.size >= ROWS_MAX) return;
    } catch (error) {
      if (signal.aborted) return;
      byId("found").textContent = error instanceof ApiError ? error.message : "No response; retrying";
      await pause(signal);
    }
  }
}

/**
 * @param {Map<string, Entry>} mirror
 * @param {boolean} isComplete
 */
function showKeys(mirror, isComplete) {
  const names = [...mirror.keys()].sort().slice(0, ROWS_MAX);
  byId("found").textContent = isComplete && mirror.size <= ROWS_MAX
    ? `${mirror.size} keys, live`
    : `the first ${ROWS_MAX} keys; enter a longer prefix to watch them`;
  find("#data tbody", HTMLElement).replaceChildren(...names.map((name) => {
    const entry = /** @type {Entry} */ (mirror.get(name));
    const { text } = decodeValue(entry.value);
    const shown = text.length > VALUE_CHARS_MAX ? `${text.slice(0, VALUE_CHARS_MAX)}…` : text;
    const open = element("button", { type: "button", className: "link", textContent: name });
    open.onclick = () => edit(name, entry);
    const row = element("tr", { className: entry.isNew ? "new" : "" }, element("td", {}, open),
      element("td", { textContent: String(entry.revision) }), element("td", { textContent: shown }));
    entry.isNew = false;
    return row;
  }));
}

/**
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
async function pollCounters(prefix, signal) {
  while (!signal.aborted) {
    try {
      const path = `/v1/counters?prefix=${encodeURIComponent(prefix)}`;
      /** @type {{ counters: { name: string, value: number }[], more: boolean }} */
      const { counters, more } = await request("GET", path, { signal });
      byId("found").textContent = more ? `the first ${counters.length} counters` : `${counters.length} counters, live`;
      find("#data tbody", HTMLElement).replaceChildren(...counters.slice(0, ROWS_MAX).map(({ name, value }) => {
        const open = element("button", { type: "button", className: "link", textContent: name });
        open.onclick = () => editCounter(name);
        return element("tr", {}, element("td", {}, open), element("td"), element("td", { textContent: String(value) }));
      }));
    } catch (error) {
      if (signal.aborted) return;
      byId("found").textContent = error instanceof ApiError ? error.message : "No response; retrying";
    }
    await pause(signal);
  }
}

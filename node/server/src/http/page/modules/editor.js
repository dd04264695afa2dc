// The dialogs that change a key or a counter. An existing name is never read back from its field,
// because an `input` element drops line breaks.

import { IS_UNDER_SUB_PATH, isSafeInPath, request } from "./api.js";
import { close, dialog } from "./dialog.js";
import { element } from "./dom.js";
import { escape, formatDuration } from "./format.js";
import { deleteKey, readKey, writeKey } from "./keys.js";
import { command, putCommand } from "./shell.js";
import { hasRole, state } from "./state.js";
import { fromBase64, toEditable } from "./values.js";

/** @import { Button } from "./dialog.js" */
/** @import { Key } from "./keys.js" */

/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1e3, m: 60e3, min: 60e3, h: 3600e3, d: 86400e3 };
const TTL_DAYS_MAX = 400;

/**
 * Creates the field for a name, which is editable only if there is no `existing` name.
 * @param {string | undefined} existing
 */
function nameField(existing) {
  const value = existing === undefined ? (state.prefixes?.[0] ?? "") : escape(existing);
  const input = element("input", { id: "key", value, readOnly: Boolean(existing), required: true });
  const name = () => existing ?? input.value;
  return {
    label: element("label", {}, "Name ", input),
    name,
    requireName() {
      if (!name()) throw new Error("Enter a name.");
      return name();
    },
    /** Returns whether the name reaches the member unchanged in the URL that `holm` sends. */
    suitsCommand: () => name() !== "" && (isSafeInPath(name()) || !IS_UNDER_SUB_PATH),
  };
}

/** Creates the field for the TTL of a new key. As in `--ttl`, a bare number means seconds. */
function ttlField() {
  const input = element("input", { id: "ttl", placeholder: "never expires", autocomplete: "off" });
  const text = () => input.value.trim() || undefined;
  const ms = () => {
    const [, amount, unit = "s"] = text()?.match(/^(\d+) ?([a-z]+)?$/) ?? [];
    return Number(amount) * UNIT_MS[unit];
  };
  const isValid = () => !text() || (ms() > 0 && ms() <= TTL_DAYS_MAX * UNIT_MS.d);
  return {
    label: element("label", {}, "TTL, such as 30s, 5m, 2h or 7d ", input),
    text,
    isValid,
    requireMs() {
      if (isValid()) return text() ? ms() : undefined;
      throw new Error(`Enter the TTL as a whole number and a unit, from 1ms to ${TTL_DAYS_MAX}d.`);
    },
  };
}

/**
 * Downloads the current value of a key, and opens its dialog.
 * @param {string} name
 */
export async function openKey(name) {
  const status = element("p", { role: "status" }, "Loading…");
  dialog({ title: "Key", fields: [nameField(name).label, status], buttons: [] });
  try {
    const key = await readKey(name);
    // The dialog may have been closed or replaced in the meantime.
    if (!status.closest("dialog")?.open) return;
    if (key) editKey(key);
    else status.textContent = "The key no longer exists.";
  } catch (error) {
    status.textContent = escape(/** @type {Error} */ (error).message);
  }
}

/**
 * Opens the dialog for a key that has just been read, or for a new one.
 * @param {Key} [key]
 */
export function editKey(key) {
  const bytes = fromBase64(key?.value ?? "");
  const { text, notes, restore } = toEditable(bytes);
  const { label, name, requireName, suitsCommand } = nameField(key?.key);
  const value = element("textarea", {
    id: "value",
    value: text,
    readOnly: !restore,
    spellcheck: false,
  });
  const ttl = ttlField();
  const [revision, hasTtl] = [key?.revision ?? 0, key?.ttl_ms !== undefined];
  const target = () => ({ name: requireName(), revision, hasTtl });
  /** @type {Button[]} */
  const buttons = [];
  if (restore) {
    buttons.push({
      name: "Save",
      run: async () => {
        if (!key || value.value !== text)
          await writeKey(target(), restore(value.value), ttl.requireMs());
        close();
      },
    });
  }
  if (key)
    buttons.push({
      name: "Remove the key",
      danger: true,
      run: () => deleteKey(target()).then(close),
    });
  const currentBytes = () => (restore ? new TextEncoder().encode(restore(value.value)) : bytes);
  const flags = () => ({ expect: revision, ttl: ttl.text(), "keep-ttl": hasTtl });
  dialog({
    title: key ? "Key" : "New key",
    text: key
      ? [`Revision ${revision}. Saving fails if the key has changed since this revision.`, ...notes]
      : [],
    fields: [
      ...(key?.ttl_ms === undefined ? [] : [expiryNote(key.ttl_ms)]),
      label,
      element("label", {}, "Value ", value),
      ...(key ? [] : [ttl.label]),
    ],
    line: () =>
      suitsCommand() && ttl.isValid() ? putCommand(name(), currentBytes(), flags()) : null,
    buttons: hasRole("write") ? buttons : [],
  });
}

/** @param {number} ttlMs */
function expiryNote(ttlMs) {
  const time = new Date(Date.now() + ttlMs).toLocaleString();
  const text = `The key expires in ${formatDuration(ttlMs)} (${time}). Saving keeps this time.`;
  return element("p", {}, text);
}

/**
 * Opens the dialog for an existing counter, or for a new one.
 * @param {string} [existing]
 */
export function editCounter(existing) {
  const { label, name, requireName, suitsCommand } = nameField(existing);
  // A field of the type `number` would round large amounts.
  const amount = element("input", { id: "value", value: "1", autocomplete: "off" });
  const isInteger = () => /^-?\d+$/.test(amount.value);
  /** The idempotency key of each request, so that a retry is not applied twice. */
  const idempotencyKeys = new Map();
  const run = async () => {
    if (!isInteger()) throw new Error("Enter a whole number.");
    if (/^\.\.?$/.test(requireName()) || !suitsCommand()) {
      throw new Error(
        "The browser or the proxy would change this name in a URL. Use holm counter add.",
      );
    }
    const path = `v1/counters/${encodeURIComponent(name())}?add=${amount.value}`;
    const key = idempotencyKeys.get(path) ?? crypto.getRandomValues(new Uint32Array(4)).join("-");
    idempotencyKeys.set(path, key);
    await request("POST", path, "value", { headers: { "Idempotency-Key": key } });
    close();
  };
  dialog({
    title: existing ? "Counter" : "New counter",
    fields: [label, element("label", {}, "Add ", amount)],
    line: () =>
      suitsCommand() && isInteger() ? command("counter add", [name(), amount.value]) : null,
    buttons: hasRole("write") ? [{ name: "Add", run }] : [],
  });
}

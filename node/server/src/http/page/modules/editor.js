// The dialogs that change a key or a counter. An existing name is never read back from its field,
// because an `input` element drops line breaks.

import { ApiError, events, IS_UNDER_SUB_PATH, isSafeInPath, request } from "./api.js";
import { currentDialog, dialog } from "./dialog.js";
import { element, revealed } from "./dom.js";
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
const KEY_CHANGED =
  "The key has changed since you opened it, so nothing was done. Copy any edit, and reopen it.";

/**
 * Creates the field for a name, which is editable only if there is no `existing` name.
 * @param {string | undefined} existing
 */
function nameField(existing) {
  const input = element("input", { id: "key", value: state.prefixes?.[0] ?? "", required: true });
  const name = () => existing ?? input.value;
  return {
    label: existing
      ? element("p", { className: "full-name" }, ...revealed(existing))
      : element("label", {}, "Name ", input),
    name,
    requireName() {
      if (!name()) throw new Error("Enter a name.");
      return name();
    },
    /** Returns whether the name reaches the member unchanged in the URL that `holm` sends. */
    suitsCommand: () => name() !== "" && (isSafeInPath(name()) || !IS_UNDER_SUB_PATH),
  };
}

/**
 * Creates the field for the TTL. As in `--ttl`, a bare number means seconds. An empty field keeps
 * the key's expiry time.
 * @param {Key | undefined} key
 */
function ttlField(key) {
  const hasTtl = key?.ttl_ms !== undefined;
  const placeholder = hasTtl ? "unchanged" : "never";
  const input = element("input", { id: "ttl", placeholder, autocomplete: "off" });
  const text = () => input.value.trim();
  const duration = () => (text() && text() !== "never" ? text() : undefined);
  const keepsTtl = () => hasTtl && !text();
  const ms = () => {
    const [, amount, unit = "s"] = text().match(/^(\d+) ?([a-z]+)?$/) ?? [];
    return Number(amount) * UNIT_MS[unit];
  };
  const isValid = () => !duration() || (ms() > 0 && ms() <= TTL_DAYS_MAX * UNIT_MS.d);
  return {
    label: element("label", {}, "TTL, such as 30s, 5m, 2h, 7d or never ", input),
    isValid,
    isEdited: () => text() !== "",
    flags: () => ({ ttl: duration(), "keep-ttl": keepsTtl() }),
    /** @returns {Parameters<typeof writeKey>[2]} */
    requireExpiry() {
      if (keepsTtl()) return { keep_ttl: true };
      if (isValid()) return duration() ? { ttl_ms: ms() } : {};
      throw new Error(`Enter the TTL as a whole number and a unit, from 1ms to ${TTL_DAYS_MAX}d.`);
    },
  };
}

/** Returns the reason for which a dialog has no buttons, if it has none. */
const roleNote = () =>
  hasRole("write") ? [] : [`Your token has the role ${state.role}. Changes need the role write.`];

/**
 * Waits for the request that changes a key or counter, and tells the list about the change.
 * @param {string} name
 * @param {Promise<unknown>} change
 * @param {string} [conflict] The message for a key that has another revision than expected.
 */
async function commit(name, change, conflict = KEY_CHANGED) {
  try {
    await change;
  } catch (error) {
    throw error instanceof ApiError && error.kind === "conflict" ? new Error(conflict) : error;
  }
  events.dispatchEvent(new CustomEvent("edited", { detail: name }));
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
  const readOnly = !restore || !hasRole("write");
  const value = element("textarea", { id: "value", value: text, readOnly, spellcheck: false });
  const ttl = ttlField(key);
  const revision = key?.revision ?? 0;

  /** @param {string} edited */
  const save = async (edited) => {
    // A write without an edit would wake the key's watchers for nothing.
    if (key && value.value === text && !ttl.isEdited()) {
      const latest = await readKey(key.key, { values: false });
      if (latest?.revision !== revision) throw new Error(KEY_CHANGED);
      return;
    }
    const write = writeKey({ name: requireName(), revision }, edited, ttl.requireExpiry());
    await commit(name(), write, key ? KEY_CHANGED : "A key with this name exists already.");
  };

  /** @type {Button[]} */
  const buttons = [];
  if (restore) buttons.push({ name: "Save", run: () => save(restore(value.value)) });
  if (key) buttons.push({ name: "Remove the key", danger: true, run: () => confirmRemoval(key) });

  const currentBytes = () => (restore ? new TextEncoder().encode(restore(value.value)) : bytes);
  const flags = () => ({ expect: revision, ...ttl.flags() });
  const condition = readOnly ? "" : " Saving fails if the key has changed since this revision.";
  dialog({
    title: key ? "Key" : "New key",
    text: key
      ? [`Revision ${revision}.${condition}`, ...expiryNote(key), ...notes, ...roleNote()]
      : [],
    fields: [label, element("label", {}, "Value ", value), ...(readOnly ? [] : [ttl.label])],
    line: () =>
      suitsCommand() && ttl.isValid() ? putCommand(name(), currentBytes(), flags()) : null,
    buttons: hasRole("write") ? buttons : [],
  });
}

/** @param {Key} key */
function expiryNote({ ttl_ms: ttlMs }) {
  if (ttlMs === undefined) return [];
  const time = new Date(Date.now() + ttlMs).toLocaleString().replaceAll(/\s/g, " ");
  return [`The key expires in ${formatDuration(ttlMs)} (${time}).`];
}

/** @param {Key} key */
function confirmRemoval({ key: name, revision }) {
  const { label, suitsCommand } = nameField(name);
  const run = () => commit(name, deleteKey({ name, revision }));
  dialog({
    title: "Remove this key?",
    text: ["Its value can't be brought back."],
    fields: [label],
    line: () => (suitsCommand() ? command("kv delete", [name], { expect: revision }) : null),
    buttons: [{ name: "Remove", danger: true, run }],
    parent: currentDialog() ?? undefined,
  });
}

/**
 * Opens the dialog for an existing counter, or for a new one.
 * @param {string} [existing]
 */
export function editCounter(existing) {
  const { label, name, requireName, suitsCommand } = nameField(existing);
  // A field of the type `number` would round large amounts.
  const amount = element("input", { id: "value", value: "1", autocomplete: "off" });
  const isInteger = () =>
    /^-?\d+$/.test(amount.value) &&
    BigInt.asIntN(64, BigInt(amount.value)) === BigInt(amount.value);
  /** The idempotency key of each request, so that a retry is not applied twice. */
  const idempotencyKeys = new Map();
  const run = async () => {
    if (!isInteger()) throw new Error("Enter a whole number that fits in 64 bits.");
    if (/^\.\.?$/.test(requireName()) || !suitsCommand()) {
      throw new Error(
        "The browser or the proxy would change this name in a URL. Use holm counter add.",
      );
    }
    const path = `v1/counters/${encodeURIComponent(name())}?add=${amount.value}`;
    const key = idempotencyKeys.get(path) ?? crypto.getRandomValues(new Uint32Array(4)).join("-");
    idempotencyKeys.set(path, key);
    await commit(name(), request("POST", path, "value", { headers: { "Idempotency-Key": key } }));
  };
  dialog({
    title: existing ? "Counter" : "New counter",
    text: roleNote(),
    fields: [label, element("label", {}, "Add ", amount)],
    line: () =>
      suitsCommand() && isInteger() ? command("counter add", [name(), amount.value]) : null,
    buttons: hasRole("write") ? [{ name: "Add", run }] : [],
  });
}

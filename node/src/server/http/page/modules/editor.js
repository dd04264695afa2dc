// The dialogs that change a key or a counter.

import { request } from "./api.js";
import { close, dialog } from "./dialog.js";
import { element } from "./dom.js";
import { command } from "./shell.js";
import { ROLES, state } from "./state.js";
import { decodeValue } from "./values.js";

/** @import { Entry } from "./data.js" */

/**
 * @param {string | null} name
 * @param {Entry | null} entry
 */
export function edit(name, entry) {
  const { text, isText } = entry ? decodeValue(entry.value) : { text: "", isText: true };
  const key = element("input", { id: "key", value: name ?? "", readOnly: Boolean(entry), required: true });
  const value = element("textarea", { id: "value", value: text, readOnly: !isText });
  const revision = entry?.revision ?? 0;
  const path = () => `/v1/kv/${encodeURIComponent(key.value)}?expect=${revision}`;
  const isAllowed = ROLES.indexOf(state.role) > 0;
  const buttons = [];
  if (isAllowed && isText) {
    buttons.push({ name: "Save", run: () => request("PUT", path(), { body: value.value }).then(close) });
  }
  if (isAllowed && entry) {
    buttons.push({ name: "Remove the key", danger: true, run: () => request("DELETE", path()).then(close) });
  }
  dialog({
    title: entry ? "Key" : "New key",
    text: entry ? [`Revision ${revision}. Saving fails if the key has changed since this revision.`] : [],
    fields: [element("label", {}, "Name ", key), element("label", {}, "Value ", value)],
    line: () => command("kv", "put", key.value, value.value, "--expect", revision),
    buttons,
  });
}

/** @param {string | null} name */
export function editCounter(name) {
  const counter = element("input", { id: "key", value: name ?? "", readOnly: Boolean(name), required: true });
  const by = element("input", { id: "value", type: "number", value: "1", step: "1" });
  const path = () => `/v1/counters/${encodeURIComponent(counter.value)}?add=${encodeURIComponent(by.value)}`;
  const isAllowed = ROLES.indexOf(state.role) > 0;
  // A retry with the same key is not applied twice.
  const headers = { "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  dialog({
    title: name ? "Counter" : "New counter",
    fields: [element("label", {}, "Name ", counter), element("label", {}, "Add ", by)],
    line: () => command("counter", "add", counter.value, by.value),
    buttons: isAllowed ? [{ name: "Add", run: () => request("POST", path(), { headers }).then(close) }] : [],
  });
}

// Reads and writes single keys.

import { isSafeInPath, request } from "./api.js";

/** @import { Integer } from "./api.js" */
/**
 * An element of `keys` in the response of `/v1/kv`. With `values=false`, it has no value.
 * @typedef {{ key: string, revision: Integer, value?: string, ttl_ms?: number,
 *   removed?: true }} Key
 */
/** @typedef {{ name: string, revision: Integer, hasTtl: boolean }} Target A key at one revision. */

/**
 * Returns the current state of a key, or undefined if the key does not exist.
 * @param {string} name
 * @returns {Promise<Key | undefined>}
 */
export async function readKey(name, { values = true } = {}) {
  const path = `v1/kv?key=${encodeURIComponent(name)}${values ? "" : "&values=false"}`;
  return (await request("GET", path, "keys")).keys[0];
}

/**
 * Writes a key if it still has the expected revision.
 * @param {Target} target
 * @param {string} text
 * @param {number} [ttlMs] The TTL of a new key. An existing key keeps its expiry time.
 */
export function writeKey(target, text, ttlMs) {
  if (isSafeInPath(target.name)) {
    const ttl = ttlMs ? `&ttl_ms=${ttlMs}` : "";
    const path = pathOf(target) + (target.hasTtl ? "&keep_ttl=true" : ttl);
    return request("PUT", path, "revision", { body: new TextEncoder().encode(text) });
  }
  const put = JSON.stringify({ text, ttl_ms: ttlMs, keep_ttl: target.hasTtl || undefined });
  return transact(target, `"put":{${JSON.stringify(target.name)}:${put}}`);
}

/**
 * Deletes a key if it still has the expected revision.
 * @param {Target} target
 */
export function deleteKey(target) {
  return isSafeInPath(target.name)
    ? request("DELETE", pathOf(target), "revision")
    : transact(target, `"delete":[${JSON.stringify(target.name)}]`);
}

/** @param {Target} target */
const pathOf = ({ name, revision }) => `v1/kv/${encodeURIComponent(name)}?expect=${revision}`;

/**
 * Changes a key with a transaction, which has the key's name in the body instead of the URL.
 * @param {Target} target
 * @param {string} change A field of the JSON body.
 */
function transact({ name, revision }, change) {
  // `JSON.stringify` would quote a revision above 2^53.
  const body = `{"expect":{${JSON.stringify(name)}:${revision}},${change}}`;
  return request("POST", "v1/kv", "revision", { body });
}

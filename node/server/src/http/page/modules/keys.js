// Reads and writes single keys.

import { isSafeInPath, request } from "./api.js";

/** @import { Integer } from "./api.js" */
/**
 * An element of `keys` in the response of `/v1/kv`. With `values=false`, it has no value.
 * @typedef {{ key: string, revision: Integer, value?: string, ttl_ms?: number,
 *   removed?: true }} Key
 */
/** @typedef {{ name: string, revision: Integer }} Target A key at one revision. */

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
 * @param {{ ttl_ms?: number, keep_ttl?: true }} expiry Without either, the key is permanent.
 */
export function writeKey(target, text, expiry) {
  if (isSafeInPath(target.name)) {
    const params = Object.entries(expiry).map(([name, value]) => `&${name}=${value}`);
    const body = new TextEncoder().encode(text);
    return request("PUT", pathOf(target) + params.join(""), "revision", { body });
  }
  const put = JSON.stringify({ text, ...expiry });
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

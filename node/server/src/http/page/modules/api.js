// The client of the member's HTTP API, and the access token. A reverse proxy may stand between the
// page and the member, so a response counts as the member's only if it has the expected form.

import { toSentence } from "./format.js";

/** @typedef {number | string} Integer A 64-bit integer; a string of digits if it exceeds 2^53. */
/**
 * @typedef {object} RequestOptions
 * @property {string | Uint8Array<ArrayBuffer>} [body]
 * @property {Record<string, string>} [headers]
 * @property {number} [timeoutMs]
 * @property {AbortSignal} [signal]
 */

/** The member's URL, which has a path if a proxy serves the member under one. */
export const BASE = new URL(`${location.origin}${location.pathname.replace(/\/?$/, "/")}`);
export const IS_UNDER_SUB_PATH = BASE.pathname !== "/";
/** Other paths of the same origin may lead to other clusters, which must not get the token. */
const TOKEN_ITEM = IS_UNDER_SUB_PATH ? `token ${BASE.pathname}` : "token";

/**
 * Dispatches `unauthorized` if the member requires a token, or rejects the stored one, and `edited`
 * with the name of a key or counter that the user has changed.
 */
export const events = new EventTarget();

/**
 * Returns whether `text` can be sent in an `Authorization` header.
 * @param {string} text
 */
export const isWellFormedToken = (text) => /^[!-~]{1,1024}$/.test(text);

export function storedToken() {
  const token = sessionStorage.getItem(TOKEN_ITEM) ?? "";
  return isWellFormedToken(token) ? token : null;
}

/** @param {string | null} token */
export function storeToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN_ITEM);
  else sessionStorage.setItem(TOKEN_ITEM, token);
}

/**
 * Replacements for the API's texts that name headers, routes or parameters, by the kind of error.
 * @type {Record<string, { detail?: string, hint: string }>}
 */
const PAGE_TEXTS = {
  unauthorized: { detail: "this member does not know the token", hint: "enter another one" },
  conflict: { hint: "nothing was changed: close this dialog, and open it again" },
  unavailable: { hint: "try again later, or on another member's page" },
  "unknown outcome": {
    detail: "the change may or may not have been applied",
    hint: "check before you repeat it",
  },
};

/** An error response from the member. */
export class ApiError extends Error {
  /** @param {{ error: string, detail: string, hint?: string }} problem */
  constructor(problem) {
    const { detail, hint } = { ...problem, ...PAGE_TEXTS[problem.error] };
    super(hint ? `${toSentence(detail)} ${toSentence(hint)}` : toSentence(detail));
    this.kind = problem.error;
  }
}

/** The member's response did not arrive. A write may or may not have taken effect. */
export class NoResponse extends Error {
  /**
   * @param {string} method
   * @param {Response} [response] The response that arrived instead, presumably from a proxy.
   */
  constructor(method, response) {
    const cause = response
      ? `The response (status ${response.status}) is from a proxy, not from the member.`
      : "The member did not respond.";
    super(method === "GET" ? cause : `${cause} The change may or may not have been applied.`);
  }
}

/**
 * Parses JSON without rounding: an integer above 2^53 becomes a string. Returns null on an error.
 * @param {string} text
 */
function parseJson(text) {
  const stringOrNumber = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
  /** @param {string} token */
  const isLarge = (token) => /^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token));
  try {
    return JSON.parse(
      text.replace(stringOrNumber, (token) => (isLarge(token) ? `"${token}"` : token)),
    );
  } catch {
    return null;
  }
}

/**
 * Sends a request with the stored token, and returns the successful response and its body.
 * @param {string} method
 * @param {string} path The path and query, relative to the member's URL.
 * @param {RequestOptions} options
 */
async function send(method, path, { body, headers = {}, timeoutMs = 12000, signal }) {
  const token = storedToken();
  const deadline = AbortSignal.timeout(timeoutMs);
  const fail = () => Promise.reject(new NoResponse(method));
  const response = await fetch(new URL(path, BASE), {
    method,
    body,
    cache: "no-store",
    // The member never redirects, but a proxy may redirect to its login page.
    redirect: "manual",
    // `Holm-Page` proves that the request is same-origin, even if a proxy rewrites `Host`.
    headers: { ...headers, "Holm-Page": "1", ...(token && { Authorization: `Bearer ${token}` }) },
    signal: signal ? AbortSignal.any([signal, deadline]) : deadline,
  }).catch(fail);
  const content = await response.blob().catch(fail);
  if (response.ok) return { response, content };
  const problem = parseJson(await content.text());
  const isFromMember = ["error", "detail"].every((field) => typeof problem?.[field] === "string");
  if (!isFromMember) throw new NoResponse(method, response);
  // A late rejection of an earlier token says nothing about the current one.
  if (response.status === 401 && token === storedToken()) {
    events.dispatchEvent(new Event("unauthorized"));
  }
  throw new ApiError(problem);
}

/**
 * Sends a request, and returns the JSON body. Throws `ApiError` or `NoResponse`.
 * @param {string} method
 * @param {string} path The path and query, relative to the member's URL.
 * @param {string} field A field that the member's response always has.
 * @param {RequestOptions} options
 * @returns {Promise<any>}
 */
export async function request(method, path, field, options = {}) {
  const { response, content } = await send(method, path, options);
  const body = parseJson(await content.text());
  if (body?.[field] === undefined) throw new NoResponse(method, response);
  return body;
}

/**
 * Downloads a binary file. Throws `ApiError` or `NoResponse`.
 * @param {string} path
 * @param {Record<string, string>} headers
 */
export async function download(path, headers) {
  const { response, content } = await send("GET", path, { headers, timeoutMs: 600000 });
  if (content.type !== "application/octet-stream") throw new NoResponse("GET", response);
  return content;
}

/**
 * Returns whether a key or counter name survives in a URL path. Browsers resolve the segments `.`
 * and `..`. Proxies may also decode and merge slashes, and reject control characters.
 * @param {string} name
 */
export const isSafeInPath = (name) =>
  !/\p{Cc}/u.test(name) && name.split("/").every((segment) => !/^\.{0,2}$/.test(segment));

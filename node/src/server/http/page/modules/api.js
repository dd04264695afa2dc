// The client of the member's HTTP API.

/** Dispatches `unauthorized` if the member requires a token, or rejects the stored one. */
export const events = new EventTarget();

/**
 * @typedef {object} RequestOptions
 * @property {string} [body]
 * @property {Record<string, string>} [headers]
 * @property {number} [timeoutMs]
 * @property {AbortSignal} [signal]
 * @property {boolean} [raw]
 */

/** An error response from the HTTP API. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {{ error?: string, detail?: string, hint?: string }} problem
   */
  constructor(status, { error, detail, hint }) {
    super(hint ? `${detail}. ${hint[0].toUpperCase()}${hint.slice(1)}.` : `${error ?? status}`);
    this.status = status;
  }
}

/**
 * Sends a request with the stored token, and returns the JSON body, or the response if `raw`.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 */
export async function request(method, path, { body, headers = {}, timeoutMs = 10000, signal, raw } = {}) {
  const token = sessionStorage.getItem("token");
  const allHeaders = token ? { Authorization: `Bearer ${token}`, ...headers } : headers;
  const deadline = AbortSignal.timeout(timeoutMs);
  const response = await fetch(path, {
    method, body, headers: allHeaders, cache: "no-store",
    signal: signal ? AbortSignal.any([signal, deadline]) : deadline,
  });
  if (!response.ok) {
    const problem = await response.json().catch(() => ({}));
    if (response.status === 401) events.dispatchEvent(new Event("unauthorized"));
    throw new ApiError(response.status, problem);
  }
  return raw ? response : response.json();
}

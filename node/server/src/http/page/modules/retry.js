// Repeats requests, with exponential backoff while they fail.

const RETRY_DELAY_MS_MIN = 1000;
const RETRY_DELAY_MS_MAX = 30000;
/** The extra delay between requests while the tab is hidden. */
export const HIDDEN_DELAY_MS = 4000;

/** The functions that end the current delays. @type {Set<() => void>} */
const sleepers = new Set();

/**
 * Runs `task` until `signal` is aborted. The task must show its own errors before it throws them.
 * @param {() => Promise<unknown>} task
 * @param {number} intervalMs The delay after a success.
 * @param {AbortSignal} [signal]
 */
export async function repeat(task, intervalMs, signal) {
  let retryDelayMs = RETRY_DELAY_MS_MIN;
  while (!signal?.aborted) {
    let delayMs = intervalMs;
    try {
      await task();
      retryDelayMs = RETRY_DELAY_MS_MIN;
    } catch {
      delayMs = Math.max(intervalMs, retryDelayMs);
      retryDelayMs = Math.min(2 * retryDelayMs, RETRY_DELAY_MS_MAX);
    }

    await sleep(delayMs + (document.hidden ? HIDDEN_DELAY_MS : 0));
  }
}

/** Runs all waiting tasks at once. */
export const retryNow = () => sleepers.forEach((wake) => wake());

/** @param {number} ms */
function sleep(ms) {
  return new Promise((done) => {
    const wake = () => done(sleepers.delete(wake));
    sleepers.add(wake);
    setTimeout(wake, ms);
  });
}

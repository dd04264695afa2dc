// Polls the member, detects that it has stopped responding, and fails over to another member.

import { ApiError, IS_UNDER_SUB_PATH, NoResponse, request, storedToken } from "./api.js";
import { showCharts } from "./charts.js";
import { restartWatch, showListStatus } from "./data.js";
import { isLoginOpen } from "./dialog.js";
import { byId, sleep } from "./dom.js";
import { formatDuration } from "./format.js";
import { otherPages, showCluster, showCouriers, showOutage } from "./overview.js";
import { POLL_INTERVAL_MS, state } from "./state.js";

/** The time without a response after which the page marks its data as stale. */
const STALE_AFTER_MS = 3000;
/** The time without a response after which the page fails over to another member. */
const FAILOVER_AFTER_MS = 4000;
/** The extra delay between polls while the tab is hidden. */
const HIDDEN_DELAY_MS = 4000;

const NO_DIAGNOSIS = {
  code: "refused",
  severity: "persistent",
  description: "the member that has responded is too old to diagnose the cluster",
  hint: "reload the page, or run `holm status`",
};

/** The time at which the member last reported the state of the cluster. */
let updatedAt = performance.now();
/** The error of the latest poll, if the poll failed. */
let failure = /** @type {Error | null} */ (null);
/** Ends the delay before the next poll. */
let wake = () => {};

export const pollNow = () => wake();

/** Polls the status of all members. */
export async function pollCluster() {
  for (;;) {
    if (!isLoginOpen()) await updateCluster();
    await new Promise((done) => {
      wake = () => done(null);
      setTimeout(wake, POLL_INTERVAL_MS + (document.hidden ? HIDDEN_DELAY_MS : 0));
    });
  }
}

async function updateCluster() {
  try {
    // The member waits for its peers for half of the timeout.
    const roundTrips = state.timeouts?.peers.map((peer) => peer.round_trip_ms) ?? [];
    const timeout = Math.min(Math.max(1500, 4 * Math.max(0, ...roundTrips)), 60000);
    const cluster = await request("GET", `v1/cluster?timeout_ms=${timeout}`, "asked", {
      timeoutMs: timeout + 1000,
    });
    const wasStale = state.isStale;
    const hadStore = Boolean(state.store);
    Object.assign(state, {
      memberId: cluster.asked,
      role: cluster.role,
      prefixes: cluster.prefixes ?? null,
      views: cluster.members,
      versions: cluster.versions ?? null,
      store: cluster.store ?? null,
      timeouts: cluster.timeouts ?? null,
      witness: cluster.witness ?? null,
      faultTolerance: cluster.fault_tolerance ?? null,
      // Behind a load balancer, an older member may respond.
      verdict: cluster.verdict ?? "degraded",
      problems: cluster.problems ?? [NO_DIAGNOSIS],
      isStale: false,
    });
    showCluster();
    updatedAt = performance.now();
    failure = null;
    // The long poll may hang on a connection from before the outage.
    if (wasStale || hadStore !== Boolean(state.store)) restartWatch();
  } catch (error) {
    failure = /** @type {Error} */ (error);
    if (!(error instanceof ApiError || error instanceof NoResponse)) reportError(error);
  }
  showFreshness();
  // Behind a proxy, choosing a member is the proxy's job. Leaving would bypass its TLS and login.
  const isDirect = failure instanceof NoResponse && !failure.isFromProxy && !IS_UNDER_SUB_PATH;
  if (isDirect && performance.now() - updatedAt > FAILOVER_AFTER_MS) await failOver();
}

/** Navigates to the page of another member that responds. */
async function failOver() {
  const probes = otherPages().map(async ({ url }) => {
    // A cross-origin response can't be read, but any response shows that the member is up.
    await fetch(`${url}health/live`, { mode: "no-cors", signal: AbortSignal.timeout(1500) });
    return url;
  });
  const url = await Promise.any(probes).catch(() => null);
  if (url) {
    location.replace(url + location.hash);
    await sleep(10000);
  }
}

/** Shows whether the page is live or stale. */
export function showFreshness() {
  const age = performance.now() - updatedAt;
  state.isStale = age > STALE_AFTER_MS + (document.hidden && !failure ? HIDDEN_DELAY_MS : 0);
  const source = state.memberId === null ? "This member" : `Member ${state.memberId}`;
  const event = failure instanceof ApiError ? "refused requests" : "not responded";
  const live = state.memberId === null ? "" : `live, from member ${state.memberId}`;
  byId("asked").textContent =
    state.isStale && !isLoginOpen()
      ? `${source} has ${event} for ${formatDuration(age)}; this view is stale`
      : state.isStale
        ? "not logged in"
        : live;
  byId("asked").classList.toggle("old", state.isStale);
  document.body.classList.toggle("stale", state.isStale);
  byId("log-out").hidden = !storedToken();
  const isUnauthorized = failure instanceof ApiError && failure.status === 401;
  const isFirstPollPending = state.memberId === null && (!failure || isUnauthorized);
  if (state.isStale && !isFirstPollPending) showOutage(source, failure);
  showListStatus();
}

/** Polls the chart samples, the membership and the couriers. */
export async function pollDetails() {
  /** @type {(path: string, field: string) => Promise<any>} */
  const get = (path, field) => request("GET", path, field).catch(() => null);
  for (;;) {
    if (state.memberId === null || state.isStale) {
      await sleep(POLL_INTERVAL_MS / 10);
      continue;
    }
    const [history, members, listed] = await Promise.all([
      get("v1/history", "samples"),
      get("v1/members?consistency=local", "members"),
      // A token that is limited to prefixes may not list the couriers.
      state.prefixes || !state.store
        ? { couriers: [] }
        : get("v1/couriers?consistency=local", "couriers"),
    ]);
    if (history) showCharts(history.samples);
    if (members) state.members = members;
    if (listed) showCouriers(listed.couriers);
    await sleep(2 * POLL_INTERVAL_MS);
  }
}

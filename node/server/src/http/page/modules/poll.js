// Polls the member, and detects that it has stopped responding.

import { ApiError, NoResponse, request, storedToken } from "./api.js";
import { showCharts } from "./charts.js";
import { restartWatch, showListStatus } from "./data.js";
import { isLoginOpen } from "./dialog.js";
import { byId, showText } from "./dom.js";
import { formatDuration } from "./format.js";
import { showCluster, showCouriers, showOutage } from "./overview.js";
import { HIDDEN_DELAY_MS, repeat, retryNow } from "./retry.js";
import { isDataStale, POLL_INTERVAL_MS, state } from "./state.js";

/** The time without a response after which the page marks its data as stale. */
const STALE_AFTER_MS = 3000;

/** The time at which the member last reported the state of the cluster. */
let updatedAt = performance.now();
/** The error of the latest poll, if the poll failed. */
let failure = /** @type {Error | null} */ (null);

/** Polls the status of all members, the chart samples, the membership and the couriers. */
export function startPolling() {
  repeat(updateCluster, POLL_INTERVAL_MS);

  // While the status is missing, its request is the only one that probes the member.
  for (const update of [updateCharts, updateMembership, updateCouriers]) {
    const isPaused = () => state.memberId === null || state.isStale || isLoginOpen();
    repeat(async () => isPaused() || update(), 2 * POLL_INTERVAL_MS);
  }
}

async function updateCluster() {
  if (isLoginOpen()) return;
  try {
    // The member waits for its peers for half of the timeout.
    const roundTrips = state.timeouts?.peers.map((peer) => peer.round_trip_ms) ?? [];
    const timeout = Math.min(Math.max(1500, 4 * Math.max(0, ...roundTrips)), 60000);
    const cluster = await request("GET", `v1/cluster?timeout_ms=${timeout}`, "asked", {
      timeoutMs: timeout + 1000,
    });

    const wasStale = state.isStale;
    const lackedData = state.memberId === null || isDataStale();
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
      verdict: cluster.verdict,
      problems: cluster.problems,
      isStale: false,
    });
    showCluster();
    updatedAt = performance.now();
    failure = null;

    // The long poll may hang on a connection from before the outage.
    if (wasStale || hadStore !== Boolean(state.store)) restartWatch();
    if (lackedData && !isDataStale()) retryNow();
  } catch (error) {
    failure = /** @type {Error} */ (error);
    if (!(error instanceof ApiError || error instanceof NoResponse)) reportError(error);
    throw error;
  } finally {
    showFreshness();
  }
}

/** Shows whether the page is live or stale. */
export function showFreshness() {
  const age = performance.now() - updatedAt;
  state.isStale = age > STALE_AFTER_MS + (document.hidden && !failure ? HIDDEN_DELAY_MS : 0);
  const source = state.memberId === null ? "This member" : `Member ${state.memberId}`;
  const event = failure instanceof ApiError ? "refused requests" : "not responded";
  const subject = isDataStale() ? "status" : "live,";
  const live = state.memberId === null ? "" : `${subject} from member ${state.memberId}`;
  const freshness = state.isStale
    ? `${source} has ${event} for ${formatDuration(age)}; this view is stale`
    : live;
  showText("asked", isLoginOpen() ? "not logged in" : freshness);
  byId("asked").classList.toggle("old", state.isStale);
  document.body.classList.toggle("stale", state.isStale);
  document.body.classList.toggle("stale-data", isDataStale());
  byId("log-out").hidden = !storedToken();

  const isUnauthorized = failure instanceof ApiError && failure.kind === "unauthorized";
  const isFirstPollPending = state.memberId === null && (!failure || isUnauthorized);
  if (state.isStale && !isFirstPollPending) showOutage(source, failure);
  showListStatus();
}

async function updateCharts() {
  showCharts((await request("GET", "v1/history", "samples")).samples);
}

async function updateMembership() {
  state.members = await request("GET", "v1/members?consistency=local", "members");
}

async function updateCouriers() {
  // A token that is limited to prefixes may not list the couriers.
  if (state.prefixes || !state.store) return showCouriers([]);
  showCouriers((await request("GET", "v1/couriers?consistency=local", "couriers")).couriers);
}

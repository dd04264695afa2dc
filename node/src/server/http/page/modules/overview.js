// Polls the state of the cluster, shows it, and fails over if this member stops responding.

import {
  collectLinks, collectMembers, courierCells, drawCluster, findProblems, formatBytes, formatMicros,
} from "../cluster.js";
import { ApiError, request } from "./api.js";
import { showCharts } from "./charts.js";
import { byId, element, find, sleep } from "./dom.js";
import { remove, replace, transfer } from "./membership.js";
import { applyRole, POLL_INTERVAL_MS, state } from "./state.js";

/** @import { Courier, Member } from "../cluster.js" */

/** The time without a response after which the page marks its data as stale. */
const STALE_AFTER_MS = 3000;
/** The time without a response after which the page fails over to another member. */
const FAILOVER_AFTER_MS = 4000;

/** Polls the status of all members, and fails over if this member stops responding. */
export async function pollCluster() {
  for (;;) {
    if (!find("#dialog", HTMLDialogElement).open || !find("#dialog", HTMLDialogElement).dataset.login) {
      try {
        const cluster = await request("GET", "/v1/cluster?timeout_ms=1500", { timeoutMs: 2500 });
        state.lastResponseAt = performance.now();
        Object.assign(state, { memberId: cluster.asked, role: cluster.role, views: cluster.members });
        showCluster();
      } catch (error) {
        if (error instanceof ApiError) state.lastResponseAt = performance.now();
        else if (performance.now() - state.lastResponseAt > FAILOVER_AFTER_MS) await failOver();
      }
    }
    await sleep(document.hidden ? 5 * POLL_INTERVAL_MS : POLL_INTERVAL_MS);
  }
}

/** Navigates to the page of another member that responds. */
async function failOver() {
  const others = state.views.filter((view) => view.page && view.node !== state.memberId);
  for (const { page } of others) {
    // A cross-origin response can't be read, but any response shows that the member is up.
    const probe = fetch(`${page}/health/live`, { mode: "no-cors", signal: AbortSignal.timeout(1500) });
    if (await probe.then(() => true, () => false)) {
      location.replace(`${page}/${location.hash}`);
      return sleep(60000);
    }
  }
}

/** Polls the chart samples, the membership and the couriers. */
export async function pollDetails() {
  for (;;) {
    if (state.memberId !== null) {
      /** @param {Promise<any>} promise */
      const orNull = (promise) => promise.catch(() => null);
      const [history, members, listed] = await Promise.all([
        orNull(request("GET", "/v1/history")),
        orNull(request("GET", "/v1/members?consistency=local")),
        orNull(request("GET", "/v1/couriers?consistency=local")),
      ]);
      if (members) state.members = members;
      if (listed) showCouriers(listed.couriers);
      if (history) showCharts(history.samples);
    }
    await sleep(2 * POLL_INTERVAL_MS);
  }
}

export function showAge() {
  const age = performance.now() - state.lastResponseAt;
  const isStale = age > STALE_AFTER_MS;
  const source = state.memberId === null ? "This member" : `Member ${state.memberId}`;
  byId("asked").classList.toggle("old", isStale);
  byId("asked").textContent = isStale
    ? `${source} has not responded for ${Math.round(age / 1000)} s; this view is stale`
    : `live, from member ${state.memberId ?? "…"}`;
}

function showCluster() {
  const members = collectMembers(state.memberId, state.views, state.members);
  const links = collectLinks(members);
  const own = members.find((member) => member.node === state.memberId)?.status;
  if (!own) return;
  byId("cluster").textContent = own.cluster;
  document.title = `${own.cluster} – Holm`;
  byId("role").textContent = `Role: ${state.role}`;
  byId("log-out").hidden = !sessionStorage.getItem("token");

  const problems = findProblems(state.memberId, members, links);
  const up = members.filter((member) => !member.isDown).length;
  if (problems.length === 0) state.problemsSince = null;
  else state.problemsSince ??= new Date();
  const verdict = byId("verdict");
  verdict.className = problems.length ? "ill" : "well";
  const summary = problems.length
    ? `Degraded since ${state.problemsSince?.toLocaleTimeString()}`
    : `Healthy: member ${own.leader} is the leader, and ${up} of ${members.length} members respond`;
  if (verdict.textContent !== summary) verdict.textContent = summary;
  byId("troubles").replaceChildren(...problems.map((text) => element("li", { textContent: text })));

  drawCluster(find("#islands", SVGSVGElement), members, links);
  byId("islands").setAttribute("aria-label", `${summary}. The table below has the details.`);
  showMembers(members);
  applyRole();
}

/** @param {Member[]} members */
function showMembers(members) {
  const rows = members.map(({ node, island, status, isDown, isLeader, standing, lag, roundTripUs }) => {
    /** @param {unknown} text */
    const cell = (text, name = "") => element("td", { textContent: String(text), className: name });
    const role = isDown ? "unreachable" : isLeader ? "leader" : status?.role;
    const learner = standing && standing !== "voter" ? ` (${standing})` : "";
    const disk = status?.disk.state ?? "?";
    /** @type {(text: string, run: (node: number) => void, needs?: string) => HTMLElement} */
    const action = (text, run, needs = "admin") => element("button", {
      type: "button", textContent: text, onclick: () => run(node), "data-needs": needs,
      "aria-label": `${text} member ${node}`,
    });
    const actions = [];
    if (!isDown && !isLeader) actions.push(action("Make leader", transfer));
    actions.push(action("Replace", replace), action("Remove", remove));
    return element("tr", { "data-member": node },
      cell(node), cell(island), cell(role + learner, isDown ? "bad" : ""),
      cell(lag ?? "", (lag ?? 0) > 1000 ? "warn" : ""),
      cell(disk, disk === "ok" || isDown ? "" : "bad"),
      cell(status ? formatBytes(status.log_bytes) : ""),
      cell(node === state.memberId ? "(this member)" : roundTripUs ? formatMicros(roundTripUs) : ""),
      element("td", {}, element("span", { className: "buttons" }, ...actions)));
  });
  const body = find("#members tbody", HTMLElement);
  // Keep the keyboard focus on the same button when the rows are replaced.
  const focused = body.contains(document.activeElement) ? document.activeElement?.getAttribute("aria-label") : null;
  body.replaceChildren(...rows);
  if (focused) [...body.querySelectorAll("button")].find((button) => button.ariaLabel === focused)?.focus();
}

/** @param {Courier[]} couriers */
function showCouriers(couriers) {
  /** @param {Courier} courier */
  const row = (courier) => element("tr", {}, ...courierCells(courier).map((text) => element("td", {}, text)));
  byId("couriers").hidden = couriers.length === 0;
  find("#couriers tbody", HTMLElement).replaceChildren(...couriers.map(row));
}

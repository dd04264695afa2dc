// Turns the response of `/v1/cluster` into members, links, a list of problems and a diagram.

import { drawIslands } from "./picture.js";

/** @import { Link } from "./picture.js" */
/**
 * One member as another member sees it.
 * @typedef {object} Peer
 * @property {number} node
 * @property {string} island
 * @property {string | null} address
 * @property {number | null} trails The lag in entries.
 * @property {string} reached The route.
 * @property {number | null} round_trip_us
 */
/**
 * The response of `/v1/status`.
 * @typedef {object} Status
 * @property {string} cluster
 * @property {number} node
 * @property {string} role
 * @property {number} term
 * @property {number | null} leader
 * @property {Peer[]} members
 * @property {string[]} secrets
 * @property {number} log_bytes
 * @property {{ state: string, for_ms: number }} disk
 * @property {string | null} stopped
 */
/**
 * An element of `members` in `/v1/cluster`.
 * @typedef {{ node: number, status?: Status, page?: string | null, error?: string }} MemberView
 */
/**
 * The response of `/v1/members`.
 * @typedef {{ index: number, members: { node: number, standing: string }[] }} Membership
 */
/** @typedef {ReturnType<typeof collectMembers>[number] & { caption?: string }} Member */
/**
 * An element of `/v1/couriers`.
 * @typedef {object} Courier
 * @property {string} name
 * @property {{ gives: string[], accepts: string[], one_way: boolean }} terms
 * @property {number | null} packed_at_ms
 * @property {number} held_keys
 * @property {number} held_revision
 * @property {number} given_revision
 * @property {number} open_requests
 */

/** @param {number} ms */
const formatDuration = (ms) => (ms < 1000 ? `${ms} ms` : `${Math.round(ms / 1000)} s`);
/** @param {number} bytes */
export const formatBytes = (bytes) => (bytes < 1e6
  ? `${Math.ceil(bytes / 1000)} kB`
  : `${(bytes / 1e6).toFixed(bytes < 1e7 ? 1 : 0)} MB`);
/** @param {number} us */
export const formatMicros = (us) => `${(us / 1000).toFixed(us < 10000 ? 1 : 0)} ms`;
/** @param {string} reached */
const isLinked = (reached) => reached === "direct" || reached === "inbound";

/**
 * Merges each member's own status, if it responded, with the reports of the other members. `reports`
 * is the `members` field of `/v1/cluster`; `membership` is the response of `/v1/members`, or null.
 * @param {number | null} ownId
 * @param {MemberView[]} reports
 * @param {Membership | null} membership
 */
export function collectMembers(ownId, reports, membership) {
  const views = /** @type {Map<unknown, MemberView>} */ (new Map(reports.map((view) => [view.node, view])));
  const own = views.get(ownId)?.status;
  if (!own) return [];
  const leader = own.leader;
  const leaderView = new Map((views.get(leader)?.status ?? own).members.map((seen) => [seen.node, seen]));
  const ids = new Set([...own.members.map((member) => member.node), own.node]);
  return [...ids].sort((a, b) => a - b).map((node) => {
    const status = views.get(node)?.status;
    const seen = own.members.find((member) => member.node === node);
    const standing = membership?.members.find((member) => member.node === node)?.standing;
    const lag = leaderView.get(node)?.trails ?? null;
    return {
      node, island: seen?.island ?? "", address: seen?.address, status, standing, lag,
      isDown: !status, isLeader: node === leader, roundTripUs: seen?.round_trip_us,
      error: views.get(node)?.error ?? "",
    };
  });
}

/**
 * Returns the route between each pair of responding members: direct, relayed or cut.
 * @param {Member[]} members
 */
export function collectLinks(members) {
  const links = [];
  for (const one of members) {
    for (const other of members.filter((member) => member.node > one.node)) {
      const [from, to] = one.status ? [one, other] : [other, one];
      const seen = from.status?.members.find((member) => member.node === to.node);
      const back = to.status?.members.find((member) => member.node === from.node);
      // An unreachable member is marked in the diagram, so its links are omitted.
      if (!seen || !one.status || !other.status) continue;
      const linked = isLinked(seen.reached) || (back && isLinked(back.reached));
      const how = linked ? "direct" : seen.reached.startsWith("via") ? "through" : "cut";
      const roundTripUs = how === "cut" ? 0 : seen.round_trip_us ?? 0;
      const description = { direct: "linked", through: `reached ${seen.reached}`, cut: "not connected" }[how];
      links.push({
        a: one.node, b: other.node, how, label: roundTripUs > 5000 ? formatMicros(roundTripUs) : "",
        title: `${one.node} and ${other.node}: ${description}${roundTripUs ? `, ${formatMicros(roundTripUs)}` : ""}`,
      });
    }
  }
  return links;
}

/**
 * Returns one sentence for each problem in the cluster.
 * @param {number | null} ownId
 * @param {Member[]} members
 * @param {Link[]} links
 */
export function findProblems(ownId, members, links) {
  const own = members.find((member) => member.node === ownId)?.status;
  const problems = own?.leader === null ? ["There is no leader, so writes are blocked."] : [];
  for (const { node, isDown, error, status, lag } of members) {
    if (isDown) problems.push(`Member ${node} is unreachable: ${error || "no member can reach it"}.`);
    if (status && status.disk.state !== "ok") {
      problems.push(`The disk of member ${node} has been ${status.disk.state} for ${formatDuration(status.disk.for_ms)}.`);
    }
    if (status?.stopped) problems.push(`Member ${node} has stopped: ${status.stopped}.`);
    if (!isDown && (lag ?? 0) > 10000) problems.push(`Member ${node} is ${lag} entries behind.`);
  }
  for (const { a, b } of links.filter((link) => link.how === "cut")) {
    problems.push(`Members ${a} and ${b} can't reach each other.`);
  }
  return problems;
}

/**
 * Draws islands, members and links. A member's `caption`, if set, replaces its state.
 * @param {SVGSVGElement} svg
 * @param {Member[]} members
 * @param {Link[]} links
 */
export function drawCluster(svg, members, links) {
  const drawn = members.map((member) => {
    const { node, island, isDown, isLeader, status, lag } = member;
    const disk = status && status.disk.state !== "ok" ? `disk ${status.disk.state}` : "";
    const lagText = (lag ?? 0) > 1000 ? `${lag} behind` : "";
    const isFaulty = ["repairing", "diverged"].includes(status?.role ?? "");
    const role = isLeader ? `leader, term ${status?.term ?? "?"}` : status?.role === "follower" ? "" : status?.role;
    const below = member.caption ?? (isDown ? "unreachable" : disk || (isFaulty ? role : lagText || role) || "");
    const roleState = isLeader ? "leader" : ["candidate", "pre-candidate"].includes(status?.role ?? "") ? "candidate" : "";
    return {
      node, island, below, trouble: Boolean(isDown || disk || lagText || isFaulty), state: isDown ? "down" : roleState,
      title: `Member ${node}: ${isDown ? "unreachable" : status?.role}`,
    };
  });
  drawIslands(svg, drawn, links);
}

/** @type {(number: number, noun: string) => string} */
const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} at */
function ago(at) {
  const seconds = (Date.now() - at) / 1000;
  /** @type {[number, string][]} */
  const units = [[86400, "day"], [3600, "hour"], [60, "minute"]];
  const unit = units.find(([length]) => seconds >= length);
  return unit ? `${count(Math.floor(seconds / unit[0]), unit[1])} ago` : "just now";
}

/**
 * Returns the cell texts of a courier's row.
 * @param {Courier} courier
 */
export function courierCells({ name, terms, packed_at_ms: packed, ...courier }) {
  /** @param {string[]} all */
  const prefixes = (all) => (all.includes("") ? "all keys" : all.join(" ") || "nothing");
  const imported = `${count(courier.held_keys, "key")}, revision ${courier.held_revision}`;
  const remote = courier.given_revision ? `revision ${courier.given_revision}` : "nothing confirmed";
  return [name, prefixes(terms.gives), prefixes(terms.accepts),
    ...(packed === null ? ["nothing", ""] : [imported, ago(packed)]),
    terms.one_way ? "unknown (one way)" : remote, String(courier.open_requests)];
}

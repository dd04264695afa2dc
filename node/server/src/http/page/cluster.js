// Turns the response of `/v1/cluster` into members, links and a diagram.

import { escape, formatMicros } from "./modules/format.js";
import { drawIslands } from "./picture.js";

/** @import { Integer } from "./modules/api.js" */
/** @import { Id, Link } from "./picture.js" */
/**
 * One member as another member sees it.
 * @typedef {object} Peer
 * @property {Id} node
 * @property {string} island
 * @property {string | null} address
 * @property {Integer | null} trails The lag in entries, or null if it is unknown.
 * @property {string} reached The route.
 * @property {number | null} round_trip_us
 * @property {string | null} last_error In a member's own row, the problem of its state machine.
 */
/**
 * A member's sync time, and on the leader the state of the commits.
 * @typedef {object} Writes
 * @property {number} sync_ms
 * @property {boolean} disk_slow
 * @property {number} commit_wait_ms
 * @property {boolean} commit_stalled
 */
/**
 * The response of `/v1/status`.
 * @typedef {object} Status
 * @property {string} cluster
 * @property {Id} node
 * @property {string} role
 * @property {Integer} term
 * @property {Id | null} leader
 * @property {Peer[]} members
 * @property {string[]} secrets
 * @property {number} log_bytes
 * @property {{ state: string, for_ms: number }} disk
 * @property {Writes} [writes] Absent on an older version.
 * @property {string | null} stopped
 */
/**
 * An element of `members` in `/v1/cluster`.
 * @typedef {{ node: Id, status?: Status, page?: string | null, error?: string }} MemberView
 */
/**
 * The response of `/v1/members`.
 * @typedef {{ index: Integer, members: { node: Id, standing: string }[] }} Membership
 */
/**
 * `caption` replaces the state in the diagram. `isUnknown` means that there is no current report.
 * `witnessRole` replaces the role of the witness.
 * @typedef {ReturnType<typeof collectMembers>[number]
 *   & { caption?: string, isUnknown?: boolean, witnessRole?: string }} Member
 */

/** The roles in which a member takes part in the protocol. */
const WORKING_ROLES = ["leader", "follower", "candidate", "pre-candidate"];

/** @param {string} reached */
const isLinked = (reached) => reached === "direct" || reached === "inbound";

/** @type {(status: Status | undefined, node: Id) => string | null | undefined} */
const lastError = (status, node) => status?.members.find((it) => it.node === node)?.last_error;

/**
 * Merges each member's own status, if it responded, with the reports of the other members.
 * @param {Id | null} ownId
 * @param {MemberView[]} reports
 * @param {Membership | null} membership
 */
export function collectMembers(ownId, reports, membership) {
  const views = /** @type {Map<unknown, MemberView>} */ (
    new Map(reports.map((view) => [view.node, view]))
  );
  const own = views.get(ownId)?.status;
  if (!own) return [];
  const leader = own.leader;
  const leaderView = new Map(
    (views.get(leader)?.status ?? own).members.map((seen) => [seen.node, seen]),
  );
  const ids = new Set([...own.members.map((member) => member.node), own.node]);
  return [...ids]
    .sort((a, b) => Number(BigInt(a) - BigInt(b)))
    .map((node) => {
      const status = views.get(node)?.status;
      const seen = own.members.find((member) => member.node === node);
      const standing = membership?.members.find((member) => member.node === node)?.standing;
      const lag = leaderView.get(node)?.trails ?? null;
      return {
        node,
        island: seen?.island ?? "",
        address: seen?.address,
        status,
        standing,
        lag,
        isDown: !status,
        isLeader: node === leader,
        roundTripUs: seen?.round_trip_us,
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
  for (const [index, one] of members.entries()) {
    for (const other of members.slice(index + 1)) {
      const seen = one.status?.members.find((member) => member.node === other.node);
      const back = other.status?.members.find((member) => member.node === one.node);
      // An unreachable member is marked in the diagram, so its links are omitted.
      if (!seen || !other.status) continue;
      const linked = isLinked(seen.reached) || (back && isLinked(back.reached));
      const how = linked ? "direct" : seen.reached.startsWith("via") ? "through" : "cut";
      const roundTripUs = how === "cut" ? 0 : (seen.round_trip_us ?? 0);
      const description = {
        direct: "linked",
        through: `reached ${seen.reached}`,
        cut: "not connected",
      }[how];
      const latency = roundTripUs ? `, ${formatMicros(roundTripUs)}` : "";
      links.push({
        a: one.node,
        b: other.node,
        how,
        label: roundTripUs > 5000 ? formatMicros(roundTripUs) : "",
        title: `${one.node} and ${other.node}: ${description}${latency}`,
      });
    }
  }
  return links;
}

/**
 * Draws islands, members and links.
 * @param {SVGSVGElement} svg
 * @param {Member[]} members
 * @param {Link[]} links
 */
export function drawCluster(svg, members, links) {
  const drawn = members.map((member) => {
    const { node, island, isDown, isUnknown, isLeader, status } = member;
    const role = isUnknown ? "unknown" : (member.witnessRole ?? status?.role ?? "unreachable");
    const trouble = isUnknown ? "" : describeTrouble(member);
    const normal = isLeader ? `leader, term ${status?.term}` : role === "follower" ? "" : role;
    return {
      node,
      island: escape(island),
      caption: member.caption ?? (trouble || normal),
      trouble: Boolean(trouble),
      title: `Member ${node}: ${role}`,
      state: isUnknown
        ? "unknown"
        : isDown
          ? "down"
          : isLeader
            ? "leader"
            : role.endsWith("candidate")
              ? "candidate"
              : "",
    };
  });
  drawIslands(svg, drawn, links);
}

/**
 * Returns a member's most serious problem in a few words, or an empty string.
 * @param {Member} member
 */
function describeTrouble({ status, lag }) {
  if (!status) return "unreachable";
  if (!WORKING_ROLES.includes(status.role)) return status.role;
  if (status.disk.state !== "ok") return `disk ${status.disk.state}`;
  if (lastError(status, status.node)) return "state problem";
  return Number(lag) > 1000 ? `${lag} behind` : "";
}

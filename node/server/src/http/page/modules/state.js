// The latest state of the cluster, which the other modules share, and the client's role.

/** @import { MemberView, Membership } from "../cluster.js" */
/** @import { Id } from "../picture.js" */
/**
 * The size of the store. `limit_node` is the member with the lowest limit.
 * @typedef {{ keys: number, bytes: number, limit_bytes: number | null,
 *   limit_node: Id | null, limit_cause: string }} StoreUsage
 */
/**
 * The timeouts in effect on the member that serves the page.
 * @typedef {object} Timeouts
 * @property {boolean} adaptive
 * @property {number} round_trip_ms
 * @property {number} base_election_timeout_ms
 * @property {number} election_timeout_ms
 * @property {number} heartbeat_ms
 * @property {number} request_timeout_ms
 * @property {number} priority
 * @property {{ round_trip_ms: number }[]} peers
 */
/** @typedef {{ code: string, severity: string, description: string, hint: string }} Problem */
/** @typedef {{ node: Id, state: string, redundant: boolean | null }} Witness */
/**
 * @typedef {{ warnings: string[], losses: { site: string | null, members: Id[],
 *   keeps_quorum: boolean, keeps_writes: boolean }[] }} FaultTolerance
 */
/**
 * The version of the state, and each member's build.
 * @typedef {{ state_version: number, members: { node: Id, build: string | null,
 *   supported_state_version: number | null, holds_back: string | null }[] }} Versions
 */

export const POLL_INTERVAL_MS = 1000;
const ROLES = ["read", "write", "admin"];

export const state = {
  /** The member that serves the page. */
  memberId: /** @type {Id | null} */ (null),
  role: "read",
  /** The key prefixes to which the token is limited. */
  prefixes: /** @type {string[] | null} */ (null),
  views: /** @type {MemberView[]} */ ([]),
  members: /** @type {Membership | null} */ (null),
  versions: /** @type {Versions | null} */ (null),
  /** Null on a witness, and in a program that embeds Holm. */
  store: /** @type {StoreUsage | null} */ (null),
  timeouts: /** @type {Timeouts | null} */ (null),
  faultTolerance: /** @type {FaultTolerance | null} */ (null),
  verdict: "",
  problems: /** @type {Problem[]} */ ([]),
  witness: /** @type {Witness | null} */ (null),
  /** Whether the member has stopped reporting the state of the cluster. */
  isStale: false,
};

/** Returns whether the data on the page may lack writes that the cluster has accepted. */
export const isDataStale = () => state.isStale || state.verdict === "unavailable";

/** Returns whether the witness serves the page. */
export const isOnWitness = () => state.witness?.node === state.memberId;

/** @param {string} role */
export const hasRole = (role) => ROLES.indexOf(state.role) >= ROLES.indexOf(role);

/**
 * Disables the buttons in `parent` that the client's role does not permit.
 * @param {ParentNode} parent
 */
export function applyRole(parent) {
  for (const button of parent.querySelectorAll("button")) {
    const role = button.dataset.needs;
    if (!role) continue;
    button.disabled = !hasRole(role);
    button.title = button.disabled ? `Requires a token with the role ${role}` : "";
  }
}

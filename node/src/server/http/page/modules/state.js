// The latest state of the cluster, which the other modules share, and the client's role.

/** @import { MemberView, Membership } from "../cluster.js" */

export const POLL_INTERVAL_MS = 1000;
export const ROLES = ["read", "write", "admin"];

export const state = {
  /** The time of the last response from this member. */
  lastResponseAt: performance.now(),
  memberId: /** @type {number | null} */ (null),
  role: "read",
  views: /** @type {MemberView[]} */ ([]),
  members: /** @type {Membership | null} */ (null),
  /** The time at which the current problems were first seen. */
  problemsSince: /** @type {Date | null} */ (null),
};

/** Disables the buttons that the client's role does not permit. */
export function applyRole() {
  for (const button of document.querySelectorAll("button")) {
    if (!button.dataset.needs) continue;
    const isAllowed = ROLES.indexOf(state.role) >= ROLES.indexOf(button.dataset.needs);
    button.disabled = !isAllowed;
    button.title = isAllowed ? "" : `Requires a token with the role ${button.dataset.needs}`;
  }
}

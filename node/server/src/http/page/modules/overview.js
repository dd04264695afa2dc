// Shows the state of the cluster: the verdict, the diagram, and the tables of members and couriers.

import { collectLinks, collectMembers, drawCluster } from "../cluster.js";
import { ApiError, NoResponse } from "./api.js";
import { byId, element, find, showText, updateChildren } from "./dom.js";
import { count, escape, formatBytes, formatDuration, formatMicros, toSentence } from "./format.js";
import { forgetToken } from "./login.js";
import { remove, replace, transfer } from "./membership.js";
import { retryNow } from "./retry.js";
import { applyRole, isDataStale, isOnWitness, state } from "./state.js";

/** @import { Member } from "../cluster.js" */
/** @import { Id, Link } from "../picture.js" */
/** @import { Problem } from "./state.js" */
/** @import { Integer } from "./api.js" */
/**
 * An element of `/v1/couriers`.
 * @typedef {object} Courier
 * @property {string} name
 * @property {{ gives: string[], accepts: string[], one_way: boolean }} terms
 * @property {number | null} packed_at_ms
 * @property {number | null} imported_at_ms
 * @property {number} held_keys
 * @property {Integer} held_revision
 * @property {Integer} given_revision
 * @property {number} open_requests
 */

/** The last known URL of each member's page. A report lacks the members that are unreachable. */
const pageUrls = /** @type {Map<Id, string>} */ (new Map());

/** Shows the state that the member has just reported. */
export function showCluster() {
  const members = collectMembers(state.memberId, state.views, state.members);
  const links = collectLinks(members);
  const own = members.find((member) => member.node === state.memberId)?.status;
  if (!own) throw new Error("The response lacks the member's own status.");
  showText("cluster", escape(own.cluster));
  document.title = `${escape(own.cluster)} – Holm`;
  const limits = state.prefixes ? `, limited to ${state.prefixes.map(escape).join(", ")}` : "";
  showText("role", `Role: ${state.role}${limits}`);

  for (const { node, page } of state.views) {
    if (page) pageUrls.set(node, `${page}/`);
  }

  showVersions();
  showTimeouts();

  showWitness(members);
  showFaultTolerance();
  showStore();

  const isHealthy = state.verdict === "healthy";
  const up = members.filter((member) => !member.isDown).length;
  const severity = state.verdict === "unavailable" ? "Unavailable, with problems" : "Degraded";
  const verdict = isHealthy
    ? `Healthy: member ${own.leader} is the leader, and ${up} of ${members.length} members respond`
    : severity;
  byId("verdict").className = isHealthy ? "well" : "ill";
  show(verdict, state.problems.map(describeProblem), members, links);
}

/** @param {Problem} problem */
function describeProblem({ severity, description, hint }) {
  const summary = severity === "warning" ? `warning: ${description}` : description;
  const remedy = element("span", { className: "remedy" }, escape(toSentence(hint)));
  return element("span", {}, `${escape(toSentence(summary))} `, remedy);
}

/**
 * Shows the state of the witness, and sets its role in `members`.
 * @param {Member[]} members
 */
function showWitness(members) {
  const witness = state.witness;
  byId("witness").hidden = !witness;
  document.body.classList.toggle("on-witness", isOnWitness());
  if (!witness) return;
  const member = members.find(({ node }) => node === witness.node);
  if (member?.status?.role === "follower") member.witnessRole = `witness (${witness.state})`;
  showText(
    "witness",
    `Member ${witness.node} is the witness: it relays and votes, and holds no data.` +
      (isOnWitness() ? " To see the data or change the cluster, open another member's page." : ""),
  );
}

/** Shows the losses that the cluster would not survive. */
function showFaultTolerance() {
  byId("fault-tolerance").hidden = !state.faultTolerance;
  if (!state.faultTolerance) return;
  const { losses } = state.faultTolerance;
  const fatal = losses.filter((loss) => !loss.keeps_quorum);
  const names = fatal.map(({ site, members }) => (site ? `site ${site}` : `member ${members}`));
  const kinds = losses.some((loss) => loss.site) ? "member or site" : "member";
  const summary = names.length
    ? `No quorum would remain after the loss of: ${names.join(", ")}.`
    : `A quorum would remain after the loss of any one ${kinds}.`;
  showText("fault-tolerance", escape(summary));
}

/** Shows the version of the state. */
function showVersions() {
  byId("versions").hidden = !state.versions;
  if (!state.versions) return;
  showText("versions", `The state has version ${state.versions.state_version}.`);
}

/** Shows the timeouts in effect on the member that serves the page. */
function showTimeouts() {
  const own = state.timeouts;
  byId("timeouts").hidden = !own;
  if (!own) return;
  showText(
    "timeouts",
    `This member has priority ${own.priority} and a round trip of ${own.round_trip_ms} ms to a ` +
      `quorum. Its ${own.adaptive ? "adaptive" : "fixed"} election timeout is ` +
      `${own.election_timeout_ms} ms (configured: ${own.base_election_timeout_ms} ms), its ` +
      `heartbeat interval ${own.heartbeat_ms} ms, and its request timeout ` +
      `${own.request_timeout_ms} ms.`,
  );
}

/** Shows the size of the store. */
function showStore() {
  byId("data-section").hidden = !state.store;
  if (!state.store) return;
  const { keys, bytes, limit_bytes: limit } = state.store;
  const percent = limit ? Math.floor((100 * bytes) / limit) : 0;
  const size = formatBytes(bytes) + (limit ? ` of ${formatBytes(limit)}` : "");
  showText(
    "store",
    `The store has ${count(keys, "key")} and uses ${size}${limit ? ` (${percent} %)` : ""}.`,
  );
  const isNearlyFull = state.problems.some((problem) => problem.code === "store_full");
  byId("store").classList.toggle("warn", isNearlyFull);
}

/**
 * Replaces the last known state, which may no longer be true, with the reason for its absence.
 * @param {string} source The name of the member that serves the page.
 * @param {Error | null} failure
 */
export function showOutage(source, failure) {
  const isRefused = failure instanceof ApiError;
  const members = collectMembers(state.memberId, state.views, state.members).map((member) => ({
    ...member,
    status: undefined,
    lag: null,
    roundTripUs: null,
    isLeader: false,
    isDown: true,
    isUnknown: isRefused || member.node !== state.memberId,
  }));
  const reason = escape((failure ?? new NoResponse("GET")).message);
  const event = isRefused ? "refuses the page's requests" : "does not respond";
  byId("verdict").className = "ill";
  show(`State unknown: ${source.toLowerCase()} ${event}`, [reason], members, []);
}

/**
 * Offers links to the other members while this one can't serve current data.
 * @param {Member[]} members
 */
function showWaysOut(members) {
  const links = isDataStale() || isOnWitness() ? members.flatMap(pageLink) : [];
  const retry = element("button", { type: "button", onclick: retryNow }, "Retry now");
  updateChildren(byId("ways-out"), state.isStale ? [...links, retry] : links);
}

/**
 * Returns a link to another member's page, or none. The link does not lead through a proxy.
 * @param {Member} member
 */
function pageLink({ node }) {
  const href = pageUrls.get(node) ?? "";
  if (node === state.memberId || !/^https?:\/\//.test(href)) return [];

  // A loopback address on another machine would lead to the browser's own machine.
  /** @param {string} url */
  const isLoopback = (url) => /^https?:\/\/(localhost|127(\.\d+){3}|\[::1\])[:/]/.test(url);
  if (isLoopback(href) && !isLoopback(location.href)) return [];

  // The other page has another origin, so its "Log out" can't remove this member's token.
  return [element("a", { href, onclick: forgetToken }, `Open the page of member ${node}`)];
}

/**
 * @param {string} verdict
 * @param {(string | Node)[]} problems
 * @param {Member[]} members
 * @param {Link[]} links
 */
function show(verdict, problems, members, links) {
  showText("verdict", verdict);
  updateChildren(
    byId("troubles"),
    problems.map((problem) => element("li", {}, problem)),
  );
  showWaysOut(members);

  const diagram = find("#islands", SVGSVGElement);
  drawCluster(diagram, members, links);
  diagram.ariaLabel = `${verdict}. The table below has the details.`;

  // The role changes the buttons, so the new rows need it before they are compared with the old.
  const rows = members.map(memberRow);
  for (const parent of [document, ...rows]) applyRole(parent);
  updateChildren(find("#members tbody", HTMLElement), rows);
}

/** @param {Member} member */
function memberRow({
  node,
  island,
  address,
  status,
  isDown,
  isUnknown,
  isLeader,
  standing,
  lag,
  roundTripUs,
  witnessRole,
}) {
  /** @param {string | number} text */
  const cell = (text, className = "") => element("td", { className }, String(text));
  /** @type {(text: string, run: (node: Id) => void) => HTMLElement} */
  const action = (text, run) =>
    element(
      "button",
      {
        type: "button",
        onclick: () => run(node),
        "data-needs": "admin",
        ariaLabel: `${text} member ${node}`,
      },
      text,
    );
  const actions = state.isStale ? [] : [action("Replace", replace), action("Remove", remove)];
  if (!isDown && !isLeader && node !== state.witness?.node)
    actions.unshift(action("Make leader", transfer));
  const role = isUnknown
    ? "unknown"
    : isLeader && status
      ? "leader"
      : (witnessRole ?? status?.role ?? "unreachable");
  const learner = standing && standing !== "voter" ? ` (${standing})` : "";
  const version = state.versions?.members.find((member) => member.node === node);
  const disk = describeDisk(status);
  const roundTrip = roundTripUs && !isDown ? formatMicros(roundTripUs) : "";
  return element(
    "tr",
    { "data-member": node },
    cell(node),
    cell(escape(island)),
    cell(role + learner, isDown && !isUnknown ? "bad" : ""),
    cell(lag ?? "?", Number(lag) > 1000 ? "warn" : ""),
    cell(disk.text, disk.level),
    cell(status ? formatBytes(status.log_bytes) : ""),
    cell(node === state.memberId ? "(this member)" : roundTrip),
    cell(escape(address ?? "")),
    cell(escape(version?.build ?? "")),
    cell(version?.supported_state_version ?? "", version?.holds_back ? "warn" : ""),
    element("td", {}, element("span", { className: "buttons" }, ...actions)),
  );
}

/** @param {Member["status"]} status */
function describeDisk(status) {
  if (!status) return { text: "?", level: "" };
  if (status.disk.state !== "ok") return { text: status.disk.state, level: "bad" };
  if (!status.writes?.disk_slow) return { text: "ok", level: "" };
  return { text: `slow: ${status.writes.sync_ms} ms per sync`, level: "warn" };
}

/** @param {Courier[]} couriers */
export function showCouriers(couriers) {
  byId("couriers").hidden = couriers.length === 0;
  updateChildren(find("#couriers tbody", HTMLElement), couriers.map(courierRow));
}

/** @param {Courier} courier */
function courierRow({ name, terms, packed_at_ms: exportedAt, ...courier }) {
  /** @param {string[]} all */
  const prefixes = (all) =>
    all.includes("") ? "all keys" : all.map(escape).join(" ") || "nothing";
  const imported = `${count(courier.held_keys, "key")}, revision ${courier.held_revision}`;
  // The sender's clock may be ahead.
  const age = Date.now() - Math.min(Number(exportedAt), courier.imported_at_ms ?? Infinity);
  const exported = age < 60000 ? "just now" : `${formatDuration(age)} ago`;
  const remote = courier.given_revision
    ? `revision ${courier.given_revision}`
    : "nothing confirmed";
  const cells = [
    escape(name),
    prefixes(terms.gives),
    prefixes(terms.accepts),
    ...(exportedAt === null ? ["nothing", ""] : [imported, exported]),
    terms.one_way ? "unknown (one way)" : remote,
    String(courier.open_requests),
  ];
  return element("tr", {}, ...cells.map((text) => element("td", {}, text)));
}

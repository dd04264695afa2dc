// What the answer of `/v1/cluster` says about members and links, in words and as a picture.

import { drawIslands } from "/picture.js";

const seconds = (ms) => (ms < 1000 ? `${ms} ms` : `${Math.round(ms / 1000)} s`);
export const amount = (bytes) => (bytes < 1e6
  ? `${Math.ceil(bytes / 1000)} kB`
  : `${(bytes / 1e6).toFixed(bytes < 1e7 ? 1 : 0)} MB`);
export const millis = (us) => `${(us / 1000).toFixed(us < 10000 ? 1 : 0)} ms`;
const isLinked = (reached) => reached === "direct" || reached === "inbound";

/**
 * What is known of each member: its own view if it answers, and what the others say. `answers` are
 * the `members` of `/v1/cluster`; `configured` is the answer of `/v1/members`, if there is one.
 */
export function membersOf(asked, answers, configured) {
  const views = new Map(answers.map((view) => [view.node, view]));
  const own = views.get(asked).status;
  const leader = own.leader;
  const told = new Map((views.get(leader)?.status ?? own).members.map((seen) => [seen.node, seen]));
  const numbers = new Set([...own.members.map((member) => member.node), own.node]);
  return [...numbers].sort((a, b) => a - b).map((node) => {
    const status = views.get(node)?.status;
    const seen = own.members.find((member) => member.node === node) ?? {};
    const standing = configured?.members.find((member) => member.node === node)?.standing;
    const behind = told.get(node)?.trails ?? null;
    return {
      node, island: seen.island ?? "", address: seen.address, status, standing, behind,
      isDown: !status, leads: node === leader, trip: seen.round_trip_us,
      why: views.get(node)?.error ?? "",
    };
  });
}

/** How each two members that answer reach each other. */
export function linksOf(members) {
  const links = [];
  for (const one of members) {
    for (const other of members.filter((it) => it.node > one.node)) {
      const [from, to] = one.status ? [one, other] : [other, one];
      const seen = from.status?.members.find((member) => member.node === to.node);
      const back = to.status?.members.find((member) => member.node === from.node);
      // A member that does not answer says so itself in the picture.
      if (!seen || !one.status || !other.status) continue;
      const linked = isLinked(seen.reached) || (back && isLinked(back.reached));
      const how = linked ? "direct" : seen.reached.startsWith("via") ? "through" : "cut";
      const trip = how === "cut" ? null : seen.round_trip_us;
      const words = { direct: "linked", through: `reached ${seen.reached}`, cut: "not connected" }[how];
      links.push({
        a: one.node, b: other.node, how, label: trip > 5000 ? millis(trip) : "",
        title: `${one.node} and ${other.node}: ${words}${trip ? `, ${millis(trip)}` : ""}`,
        isTrouble: how === "cut",
      });
    }
  }
  return links;
}

/** What is wrong, in words. */
export function troublesOf(asked, members, links) {
  const own = members.find((member) => member.node === asked).status;
  const troubles = own.leader === null ? ["No member leads, so writes wait."] : [];
  for (const { node, isDown, why, status, behind } of members) {
    if (isDown) troubles.push(`Member ${node} does not answer: ${why || "nobody reaches it"}.`);
    if (status && status.disk.state !== "ok") {
      troubles.push(`The disk of member ${node} is ${status.disk.state}, for ${seconds(status.disk.for_ms)}.`);
    }
    if (status?.stopped) troubles.push(`Member ${node} has stopped: ${status.stopped}.`);
    if (!isDown && behind > 10000) troubles.push(`Member ${node} is ${behind} entries behind.`);
  }
  for (const { a, b } of links.filter((link) => link.isTrouble)) {
    troubles.push(`Members ${a} and ${b} do not reach each other.`);
  }
  return troubles;
}

/** Draws islands, members and links. What a member `says` stands below it, in place of its state. */
export function drawCluster(svg, members, links) {
  const drawn = members.map((member) => {
    const { node, island, isDown, leads, status, behind } = member;
    const disk = status && status.disk.state !== "ok" ? `disk ${status.disk.state}` : "";
    const late = behind > 1000 ? `${behind} behind` : "";
    const isFaulty = ["repairing", "diverged"].includes(status?.role);
    const role = leads ? `leads, term ${status?.term ?? "?"}` : status?.role === "follower" ? "" : status?.role;
    const below = member.says ?? (isDown ? "does not answer" : disk || (isFaulty ? role : late || role) || "");
    const calm = leads ? "leader" : ["candidate", "pre-candidate"].includes(status?.role) ? "candidate" : "";
    return {
      node, island, below, trouble: isDown || disk || late || isFaulty, state: isDown ? "down" : calm,
      title: `Member ${node}: ${isDown ? "does not answer" : status.role}`,
    };
  });
  drawIslands(svg, drawn, links);
}

const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

function ago(at) {
  const seconds = (Date.now() - at) / 1000;
  const unit = [[86400, "day"], [3600, "hour"], [60, "minute"]].find(([length]) => seconds >= length);
  return unit ? `${count(Math.floor(seconds / unit[0]), unit[1])} ago` : "just now";
}

/** The texts of a courier's row. */
export function courierCells({ name, terms, packed_at_ms: packed, ...courier }) {
  const prefixes = (all) => (all.includes("") ? "all keys" : all.join(" ") || "nothing");
  const here = `${count(courier.held_keys, "key")}, revision ${courier.held_revision}`;
  const there = courier.given_revision ? `revision ${courier.given_revision}` : "nothing confirmed";
  return [name, prefixes(terms.gives), prefixes(terms.accepts),
    ...(packed === null ? ["nothing", ""] : [here, ago(packed)]),
    terms.one_way ? "unknown (one way)" : there, String(courier.open_requests)];
}

// The page of `holm demo --page`: shows the cluster and each member's counter value, with buttons
// to kill, pause and partition members.

import { collectLinks, collectMembers, drawCluster } from "./cluster.js";
import { byId, element, find, updateChildren } from "./modules/dom.js";
import { repeat, retryNow } from "./modules/retry.js";

/** @import { Member, MemberView } from "./cluster.js" */
/**
 * The response of `/state`. `holds` is a member's counter value, and `asked` the member that
 * reported `views`.
 * @typedef {object} State
 * @property {number} acknowledged
 * @property {{ node: number, runs: "running" | "paused" | "killed",
 *   holds: number | null }[]} members
 * @property {{ name: string, cut: boolean }[]} islands
 * @property {number | null} asked
 * @property {MemberView[]} views
 */

const POLL_INTERVAL_MS = 500;
const diagram = find("#islands", SVGSVGElement);
/** The members as last reported. */
let collected = /** @type {Member[]} */ ([]);

/**
 * Creates a button that posts to `path`.
 * @param {string} text
 * @param {string} path
 */
function button(text, path) {
  return element("button", {
    type: "button",
    textContent: text,
    onclick: async () => {
      await fetch(path, { method: "POST" });
      retryNow();
    },
  });
}

/** @param {State} state */
function show({ acknowledged, members, islands, asked, views }) {
  byId("acknowledged").textContent = String(acknowledged);
  updateChildren(
    byId("cuts"),
    islands.map(({ name, cut }) =>
      button(cut ? `Reconnect ${name}` : `Cut off ${name}`, `/${cut ? "join" : "cut"}/${name}`),
    ),
  );
  updateChildren(
    find("#members tbody", HTMLElement),
    members.map(({ node, runs, holds }) => {
      const actions = {
        running: [
          ["Kill", "kill"],
          ["Pause", "pause"],
        ],
        paused: [
          ["Resume", "revive"],
          ["Kill", "kill"],
        ],
        killed: [["Revive", "revive"]],
      }[runs].map(([text, path]) => button(`${text} ${node}`, `/${path}/${node}`));
      /** @param {string | number} text */
      const cell = (text) => element("td", {}, String(text));
      const lag = holds === null ? "" : Math.max(0, acknowledged - holds);
      return element(
        "tr",
        {},
        cell(node),
        cell(holds ?? runs),
        cell(lag),
        element("td", {}, element("span", { className: "buttons" }, ...actions)),
      );
    }),
  );
  if (asked === null) {
    showOutage("No member responds");
    return;
  }
  collected = collectMembers(asked, views, null).map((member) => {
    const runs = members.find(({ node }) => node === member.node)?.runs;
    return member.isDown ? { ...member, caption: runs === "running" ? "cut off" : runs } : member;
  });
  const leader = collected.find((member) => member.isLeader && !member.isDown);
  byId("verdict").className = leader ? "well" : "ill";
  byId("verdict").textContent = leader
    ? `Member ${leader.node} is the leader, and writes continue`
    : "No quorum, so writes are blocked";
  drawCluster(diagram, collected, collectLinks(collected));
}

/** @param {string} verdict */
function showOutage(verdict) {
  byId("verdict").className = "ill";
  byId("verdict").textContent = verdict;
  drawCluster(
    diagram,
    collected.map((member) => ({ ...member, status: undefined, isDown: true })),
    [],
  );
}

async function refresh() {
  try {
    show(await (await fetch("/state", { cache: "no-store" })).json());
  } catch (error) {
    showOutage("The demo has ended");
    throw error;
  }
}

repeat(refresh, POLL_INTERVAL_MS);

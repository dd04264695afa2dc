// The dialogs for administrators: membership changes, leadership transfer and backup.

import { collectMembers } from "../cluster.js";
import { download, request } from "./api.js";
import { dialog } from "./dialog.js";
import { byId, element } from "./dom.js";
import { count } from "./format.js";
import { command, localCommand } from "./shell.js";
import { state } from "./state.js";

/** @import { Id } from "../picture.js" */

/** @param {Id} node */
export function transfer(node) {
  dialog({
    title: `Transfer leadership to member ${node}`,
    text: ["Writes pause briefly during the transfer."],
    line: () => command("transfer", [], { to: node }),
    buttons: [{ name: "Transfer", run: () => request("POST", `v1/transfer?to=${node}`, "leader") }],
  });
}

/** @param {Id} node */
export function remove(node) {
  const voters = state.members?.members.filter(
    (one) => one.standing === "voter" && one.node !== node,
  );
  const size = Math.floor((voters?.length ?? 0) / 2) + 1;
  const quorum = voters
    ? ` That leaves ${count(voters.length, "voter")}, with a quorum of ${size}.`
    : "";
  const text = `The member stops, and can't rejoin with its current data.${quorum}`;
  confirmChange(node, { verb: "Remove", change: "remove", text });
}

/** @param {Id} node */
export function replace(node) {
  const text =
    "Use this after a member has lost its disk. Start the member with an empty data_dir " +
    "first; it then copies the data from the others. Data that existed only on the old disk is " +
    "lost.";
  confirmChange(node, { verb: "Replace", change: "readmit", text });
}

/**
 * Opens the dialog for a membership change, which fails if the membership changes meanwhile.
 * @param {Id} node
 * @param {{ verb: string, change: string, text: string }} action
 */
function confirmChange(node, { verb, change, text }) {
  const expect = state.members?.index || undefined;
  const path = `v1/members?timeout_ms=10000${expect ? `&expect=${expect}` : ""}`;
  // `JSON.stringify` would quote an id above 2^53.
  const body = `{"change":"${change}","node":${node}}`;
  const title = `${verb} member ${node}`;
  dialog({
    title,
    text: [text],
    line: () => command(`members ${verb.toLowerCase()}`, [node], { expect }),
    buttons: [{ name: title, danger: true, run: () => request("POST", path, "index", { body }) }],
  });
}

export function invite() {
  dialog({
    title: "Invite a member",
    text: ["Creates a single-use join ticket that is valid for one hour."],
    line: () => command("members invite"),
    buttons: [
      {
        name: "Invite",
        run: () => request("POST", "v1/members/invite", "ticket").then(showTicket),
      },
    ],
  });
}

/** @param {{ ticket: string, node: Id }} invitation */
function showTicket({ ticket, node }) {
  const members = collectMembers(state.memberId, state.views, null).filter((one) => !one.isDown);
  // An older `holm join` would reveal the ticket to the witness.
  const peer = members.find((one) => one.address && one.node !== state.witness?.node);
  const insecure = members[0]?.status?.secrets.length === 0;
  const join = localCommand("join", [], {
    ticket,
    member: peer?.address ?? "HOST:7600",
    insecure,
    "secret-file": !insecure && "secrets",
    address: "THIS-MACHINE:7600",
    dir: `node${node}`,
  });
  const steps = [
    insecure ? "" : "Copy the cluster's secrets file to the new machine.",
    join
      ? "Run these commands on the new machine."
      : `Run holm join there, with the ticket ${ticket}.`,
    ...(state.store ? [] : [`Then start your program with the directory node${node}.`]),
    "The ticket is shown only once.",
  ];
  dialog({
    title: `Member ${node} can join`,
    text: [steps.join(" ").trim()],
    line: () =>
      join && state.store ? `${join} && holm serve --config node${node}/holm.toml` : join,
    lineNote: "Replace THIS-MACHINE with the new machine's address.",
    buttons: [],
  });
}

export function backup() {
  dialog({
    title: "Back up",
    text: [
      "Saves a consistent copy of the whole state.",
      "The file contains the cluster's data: keep it safe.",
    ],
    line: () => command("backup", ["holm.backup"]),
    buttons: [
      {
        name: "Save the file",
        run: async () => {
          const file = await download("v1/backup", { "Holm-Backup-Format": "3" });
          const link = element("a", { href: URL.createObjectURL(file) });
          const time = new Date().toISOString().slice(0, 16);
          link.download = `${byId("cluster").textContent}-${time}.backup`;
          link.click();
          setTimeout(() => URL.revokeObjectURL(link.href), 60000);
        },
      },
    ],
  });
}

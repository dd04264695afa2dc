// The dialogs for administrators: membership changes, leadership transfer and backup.

import { collectMembers } from "../cluster.js";
import { request } from "./api.js";
import { close, dialog } from "./dialog.js";
import { byId, element } from "./dom.js";
import { command } from "./shell.js";
import { state } from "./state.js";

const voters = () => state.members?.members.filter((member) => member.standing === "voter").length ?? 0;
const expected = () => (state.members?.index ? `&expect=${state.members.index}` : "");

/** @param {number} node */
export function transfer(node) {
  dialog({
    title: `Transfer leadership to member ${node}`,
    text: ["Writes pause briefly during the transfer."],
    line: () => command("transfer", "--to", node),
    buttons: [{ name: "Transfer", run: () => request("POST", `/v1/transfer?to=${node}`).then(close) }],
  });
}

/** @param {number} node */
export function remove(node) {
  const remaining = voters() - 1;
  dialog({
    title: `Remove member ${node}`,
    text: [`The member stops, and can't rejoin with its current data. ${remaining} voters remain, and ` +
      `${Math.floor(remaining / 2) + 1} of them form a quorum.`],
    line: () => command("members", "remove", node),
    buttons: [{ name: `Remove member ${node}`, danger: true, run: () => request("POST",
      `/v1/members?timeout_ms=10000${expected()}`,
      { body: JSON.stringify({ change: "remove", node }) }).then(close) }],
  });
}

/** @param {number} node */
export function replace(node) {
  dialog({
    title: `Replace member ${node}`,
    text: ["Use this after a member has lost its disk. Start the member with an empty data_dir first; " +
      "it then copies the data from the others. Data that existed only on the old disk is lost."],
    line: () => command("members", "replace", node),
    buttons: [{ name: `Replace member ${node}`, danger: true, run: () => request("POST",
      `/v1/members?timeout_ms=10000${expected()}`,
      { body: JSON.stringify({ change: "readmit", node }) }).then(close) }],
  });
}

export const invite = () => dialog({
  title: "Invite a member",
  text: ["Creates a single-use join ticket that is valid for one hour."],
  line: () => command("members", "invite"),
  buttons: [{ name: "Invite", run: async () => {
    const { ticket, node } = await request("POST", "/v1/members/invite");
    const peer = collectMembers(state.memberId, state.views, null).find((member) => member.address)?.address ?? "HOST:7600";
    const directory = `node${node}`;
    dialog({
      title: `Member ${node} can join`,
      text: ["Copy the cluster's secrets file to the new machine, and run these commands there. The " +
        "ticket is shown only once."],
      line: () => `holm join --ticket ${ticket} --member ${peer} --secret-file secrets \\\n` +
        `    --address THIS-MACHINE:7600 --dir ${directory}\nholm serve --config ${directory}/holm.toml`,
      buttons: [],
    });
  } }],
});

export const backup = () => dialog({
  title: "Back up",
  text: ["Saves a consistent snapshot of the whole state. The file contains the cluster's data: keep it safe."],
  line: () => command("backup", "holm.backup"),
  buttons: [{ name: "Save the file", run: async () => {
    const response = await request("GET", "/v1/backup", { raw: true, timeoutMs: 600000 });
    const link = element("a", { href: URL.createObjectURL(await response.blob()) });
    link.download = `${byId("cluster").textContent}-${new Date().toISOString().slice(0, 16)}.backup`;
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), 60000);
    close();
  } }],
});

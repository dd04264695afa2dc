// Renders a trace. The DOM holds only the state at the current position. Strings from the trace are
// inserted as text, never as markup.

import { put, Ring } from "../../../../node/picture/src/picture.js";
import { Harm, termAt } from "./harm.js";
import {
  blamesSchedule,
  describe,
  describeConfiguration,
  describeState,
  known,
  membership,
  TraceIndex,
} from "./index.js";
import { Timeline } from "./timeline.js";

/** @import { ClusterState, Line } from "./index.js" */

/** The number of log columns shown. */
const COLUMNS = 28;
/** The number of columns before a lost entry, if the logs have outgrown it. */
const LOST_COLUMN = 3;
/** The number of lines shown before and after the current one. */
const LINES_AROUND = 9;
/** Playback speed, in simulated microseconds per second. */
const SPEEDS = [500, 2000, 10000, 50000, 200000, 1000000, 5000000];
/** @type {Record<string, number>} */
const HUES = { election: 290, log: 210, background: 140, snapshot: 28, proposal: 340, read: 180 };
/** @type {Record<string, string>} */
const KINDS = {
  "pre-vote": "election",
  "pre-voted": "election",
  vote: "election",
  voted: "election",
  "timeout-now": "election",
  append: "log",
  appended: "log",
  rejected: "log",
  committed: "log",
  heartbeat: "background",
  "heartbeat-ack": "background",
  control: "background",
  "match-indexes": "background",
  snapshot: "snapshot",
  received: "snapshot",
  propose: "proposal",
  proposed: "proposal",
  read: "read",
  "read-at": "read",
};
/** The number of active faults or requests that are listed. */
const LISTED_MAX = 40;
/** How long into its last phase the page of a stuck protocol opens, before its logs have grown. */
const STUCK_MICROS = 1_000_000;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const slider = /** @type {HTMLInputElement} */ (byId("slider"));
const speedMenu = /** @type {HTMLSelectElement} */ (byId("speed"));
/** @param {number} t */
const seconds = (t) => (t / 1e6).toFixed(6);

/**
 * Shows a message in an element, with its parts between backticks as code.
 * @param {HTMLElement} element
 * @param {string} message
 */
function showMessage(element, message) {
  const parts = message.split(/`(.*?)`/).map((part, i) => {
    return i % 2 ? Object.assign(document.createElement("code"), { textContent: part }) : part;
  });
  element.replaceChildren(...parts);
}

/** The cluster diagram: islands, links, members and messages in flight. */
class Diagram {
  /** @param {TraceIndex} index */
  constructor(index) {
    this.svg = /** @type {SVGSVGElement} */ (document.querySelector("#map"));
    this.index = index;
    const members = index.header.members.map(({ node, island }) => ({
      node,
      island: index.islandName(island),
    }));
    this.ring = new Ring(this.svg, members);
    this.island = new Map(index.header.members.map((member) => [member.node, member.island]));
    this.links = index.header.links.map(([a, b]) => ({
      a,
      b,
      shape: this.ring.drawLink(a, b, "direct"),
    }));
    this.members = new Map(members.map(({ node }) => [node, this.ring.drawMember(node)]));
    for (const [node, { group }] of this.members) group.id = `member-${node}`;
    this.messageLayer = put(this.svg, "g", {});
    byId("legend").replaceChildren(
      ...Object.entries(HUES).map(([name, hue]) => {
        const [entry, dot] = [document.createElement("span"), document.createElement("span")];
        dot.className = "dot";
        dot.style.setProperty("--hue", String(hue));
        entry.append(dot, ` ${name}`);
        return entry;
      }),
    );
  }

  /**
   * @param {ClusterState} cluster
   * @param {number} t
   * @param {number} position
   * @param {number} speed
   */
  draw(cluster, t, position, speed) {
    let hasNewCaption = false;
    for (const [node, { group, title, text }] of this.members) {
      const now = cluster.members.get(node);
      const up = now?.e === "member";
      const role = membership(node, cluster);
      group.setAttribute("class", `member ${up ? now.role : "down"} ${role.replace(" ", "-")}`);
      title.textContent = now ? describe(now) : `${node} was never started`;
      const term = up && (known.logs || now.term) ? `term ${now.term}` : "";
      const caption = [up ? term : "down", role].filter(Boolean).join(", ");
      hasNewCaption ||= text.textContent !== caption;
      text.textContent = caption;
    }
    if (hasNewCaption) this.ring.placeLabels([...this.members.values()]);
    for (const { a, b, shape } of this.links) {
      const faulty = [...cluster.faults.values()].some((fault) => this.affectsLink(fault, a, b));
      shape.setAttribute("class", faulty ? "cut" : "direct");
    }
    this.messageLayer.replaceChildren();
    for (const line of cluster.inFlight.values()) this.message(line, t);
    const lossVisibleFor = Math.max(2000, speed / 3);
    for (let i = this.index.lost.length - 1; i >= 0; i -= 1) {
      const lost = this.index.lost[i];
      if (lost.position > position) continue;
      if (lost.line.t < t - lossVisibleFor) break;
      this.loss(lost.line);
    }
  }

  /**
   * Returns whether an active fault affects the link between members `a` and `b`.
   * @param {Line<"begin">} fault
   * @param {number} a
   * @param {number} b
   */
  affectsLink({ what, with: keys }, a, b) {
    // In an experiment, bandwidth and loss are permanent properties of a link.
    if (this.index.header.world === "experiment" && what !== "partition") return false;
    const ends = [keys.from ?? keys.a, keys.to ?? keys.b];
    if (ends.includes(a) && ends.includes(b)) return true;
    if (what === "isolate") return keys.member === a || keys.member === b;
    if (what !== "isolate-island") return false;
    return (this.island.get(a) === keys.island) !== (this.island.get(b) === keys.island);
  }

  /**
   * Returns the point at `fraction` of a path through members. The point is offset to the right,
   * so that the two directions of a link do not overlap.
   * @param {number[]} stops
   * @param {number} fraction
   */
  pointOnPath(stops, fraction) {
    const places = stops.map((node) => this.ring.port(node));
    const along = Math.min(fraction, 0.999999) * (places.length - 1);
    const leg = Math.floor(along);
    const [from, to] = [places[leg], places[leg + 1]];
    const [dx, dy] = [to.x - from.x, to.y - from.y];
    const length = Math.hypot(dx, dy) || 1;
    const share = along - leg;
    return {
      x: from.x + dx * share - (5 * dy) / length,
      y: from.y + dy * share + (5 * dx) / length,
    };
  }

  /**
   * @param {Line<"sent">} line
   * @param {number} t
   */
  message(line, t) {
    const fraction = line.due > line.t ? Math.min(1, (t - line.t) / (line.due - line.t)) : 1;
    const { x, y } = this.pointOnPath([line.from, ...(line.via ?? []), line.to], fraction);
    const dot = put(this.messageLayer, "circle", { class: "message", cx: x, cy: y, r: 5 });
    dot.style.setProperty("--hue", String(HUES[KINDS[line.kind]] ?? 0));
    put(dot, "title", {}).textContent = describe(line);
  }

  /** @param {Line<"lost">} line */
  loss(line) {
    const { x, y } = this.pointOnPath([line.from, line.to], 0.35);
    const path = `M${x - 5} ${y - 5}l10 10m0 -10l-10 10`;
    const cross = put(this.messageLayer, "path", { class: "lost", d: path });
    put(cross, "title", {}).textContent = describe(line);
  }
}

/** The log of each member, in aligned columns. */
class Logs {
  /**
   * @param {TraceIndex} index
   * @param {Harm} harm
   */
  constructor(index, harm) {
    this.box = byId("logs");
    this.head = this.row("");
    this.lost = new Map(harm.lost.map((entry) => [entry.index, entry]));
    this.lostRow = this.lost.size ? this.row("log-lost") : null;
    this.lostRow?.label.append("committed, and lost later");
    this.rows = new Map(index.header.members.map(({ node }) => [node, this.row(`log-${node}`)]));
  }

  /** @param {string} id */
  row(id) {
    const [row, label, entries] = ["div", "span", "span"].map((name) =>
      document.createElement(name),
    );
    [row.className, label.className, entries.className, row.id] = ["log", "label", "entries", id];
    row.append(label, entries);
    this.box.append(row);
    return { row, label, entries, drawn: /** @type {unknown[]} */ ([]) };
  }

  /** @param {ClusterState} cluster */
  draw(cluster) {
    const running = [...cluster.members.values()].filter((line) => line.e === "member");
    const last = Math.max(COLUMNS, ...running.map((line) => line.last));
    const [firstLost = Infinity] = this.lost.keys();
    const first = Math.min(last - COLUMNS + 1, Math.max(1, firstLost - LOST_COLUMN));
    if (this.head.drawn[0] !== first) {
      this.head.drawn = [first];
      const heads = this.columns(first).map((position) => this.cell(position, "cell head"));
      this.head.entries.replaceChildren(...heads);

      const lost = this.columns(first).map((index) => this.lost.get(index)?.term);
      const cells = lost.map((term) => this.cell(term ?? "", term ? "cell lost" : "cell none"));
      this.lostRow?.entries.replaceChildren(...cells);
    }
    for (const [node, row] of this.rows) {
      const now = [cluster.members.get(node), cluster.terms.get(node), first, cluster.configured];
      if (now.every((input, i) => input === row.drawn[i])) continue;
      row.drawn = now;
      this.fill(row, node, cluster, first);
    }
  }

  /**
   * @param {ReturnType<Logs["row"]>} row
   * @param {number} node
   * @param {ClusterState} cluster
   * @param {number} first
   */
  fill(row, node, cluster, first) {
    const [line, terms] = [cluster.members.get(node), cluster.terms.get(node) ?? []];
    const up = line?.e === "member";
    const role = membership(node, cluster);
    row.row.classList.toggle("down", !up);
    const text = up ? describeState(line) : (line?.why ?? "");
    row.label.textContent = `${node}${role ? ` (${role})` : ""} ${text}`;
    row.label.title = row.label.textContent;

    // A member that is down shows its last log, which may hold the only copy of an entry.
    const log = cluster.lastRunning.get(node);
    const cells = log ? this.columns(first).map((index) => this.entry(index, log, terms)) : [];
    row.entries.replaceChildren(...cells);
  }

  /** @param {number} first */
  columns(first) {
    return Array.from({ length: COLUMNS }, (_, i) => first + i);
  }

  /**
   * @param {number} position
   * @param {Line<"member">} line
   * @param {number[][]} terms
   */
  entry(position, line, terms) {
    const boundary =
      position === line.commit ? " commit-line" : position === line.durable ? " durable-line" : "";
    if (position > line.last) return this.cell("", "cell none");
    if (position <= line.start) return this.cell("s", `cell compacted${boundary}`);
    const term = termAt(terms, position) ?? line.last_term;
    const progress =
      position <= line.applied
        ? " applied"
        : position <= line.commit
          ? " committed"
          : position <= line.durable
            ? " durable"
            : "";
    const cell = this.cell(term, `cell term${progress}${boundary}`);
    cell.style.setProperty("--hue", String((term * 67) % 360));
    return cell;
  }

  /**
   * @param {string | number} text
   * @param {string} name
   */
  cell(text, name) {
    const cell = document.createElement("span");
    [cell.textContent, cell.className] = [String(text), name];
    return cell;
  }
}

/** The current position in the trace, and the controls that change it. */
class View {
  /** @type {{ position: number, cluster: ClusterState } | undefined} */
  cached;

  /**
   * @param {Line[]} lines
   * @param {Record<string, string>} classes
   */
  constructor(lines, classes) {
    this.index = new TraceIndex(lines);
    this.diagram = new Diagram(this.index);
    const { violation, header } = this.index;
    const isBroken = violation && !blamesSchedule(violation.line);
    const hasOneHistory = ["protocol", "core"].includes(header.world);
    this.harm = new Harm(isBroken && hasOneHistory ? lines : []);
    this.logs = new Logs(this.index, this.harm);
    this.timeline = new Timeline(this.index, classes, (t) => this.seek(t));
    this.position = -1;
    this.speed = 2;
    this.t = 0;
    this.playing = /** @type {number | null} */ (null);
    slider.max = String(this.index.end);
    const speeds = SPEEDS.map((speed, i) => new Option(`${speed / 1000} ms/s`, String(i)));
    speedMenu.replaceChildren(...speeds);
    if (this.index.header.world === "experiment" && lines[1]?.e === "note") {
      byId("scenario").textContent = lines[1].says;
    }
    this.showVerdict();

    const { holm, commit, mutation, program } = header;
    const build = `Holm ${holm}, commit ${commit}`;
    if (holm) {
      byId("build").textContent = program
        ? `simulated by ${build}`
        : `${build}, mutation ${mutation}`;
    }

    /** The position at which the page opens. */
    this.opening = lines.length - 1;
    if (isBroken && header.world === "protocol") this.focusOnFaults(violation.line);
    if (isBroken && (header.world === "protocol" || this.harm.lost.length)) this.showCause();
  }

  showVerdict() {
    const line = this.index.violation?.line;
    byId("to-violation").hidden = !line || blamesSchedule(line);
    byId("harm").textContent = this.harm.describe();

    let [state, text] = ["passed", "No invariant is violated."];
    if (line) [state, text] = ["broken", describe(line)];
    if (line && blamesSchedule(line)) {
      [state, text] = ["stopped", `The schedule ends early, without a broken rule. ${text}`];
    }
    byId("verdict").className = state;
    showMessage(byId("verdict"), text);
  }

  /**
   * Zooms to what precedes a violation. A shrunk schedule's actions often take only a moment.
   * @param {Line} violation
   */
  focusOnFaults(violation) {
    const { lines, actions, boundaries } = this.index;
    const phase = boundaries.findLast(({ e }) => e === "phase");
    if (violation.e === "violation" && violation.checker === "liveness") {
      this.opening = this.index.positionAt((phase?.t ?? 0) + STUCK_MICROS);
    }

    const end = lines[this.opening].t;
    const [firstAction] = actions.values();
    this.timeline.showRange(Math.min(firstAction?.from ?? 0, end), end);
  }

  /** Lists what led to the violation. */
  showCause() {
    const { lines, major } = this.index;
    const remarks = this.harm.remarks();

    // Votes and requests explain most violations, although they are not major events.
    const majors = new Set(major);
    const events = [...lines.keys()].slice(0, this.opening + 1).filter((position) => {
      const line = lines[position];
      const isVote = line.e === "sent" && line.kind === "voted";
      return majors.has(position) || isVote || line.e === "asks" || line.e === "answered";
    });
    const positions = new Set([...events.slice(-LISTED_MAX), ...remarks.keys(), lines.length - 1]);

    const items = [...positions]
      .toSorted((a, b) => a - b)
      .map((position) => {
        const item = this.eventItem(position, remarks.get(position));
        const button = document.createElement("button");
        button.append(...item.childNodes);
        item.append(button);
        return item;
      });
    byId("summary").hidden = false;
    byId("summary-events").replaceChildren(...items);
  }

  listen() {
    const clicks = {
      first: () => this.show(0),
      last: () => this.show(this.index.lines.length - 1),
      back: () => this.show(this.position - 1),
      forward: () => this.show(this.position + 1),
      play: () => this.toggle(),
      "zoom-in": () => this.timeline.zoom(2),
      "zoom-out": () => this.timeline.zoom(0.5),
      "to-violation": () => this.violation(),
    };
    for (const [id, handler] of Object.entries(clicks)) byId(id).addEventListener("click", handler);
    slider.addEventListener("input", () => this.seek(slider.valueAsNumber));
    speedMenu.addEventListener("change", () => this.setSpeed(speedMenu.selectedIndex));
    speedMenu.selectedIndex = this.speed;
    document.addEventListener("keydown", (event) => this.key(event));
    window.addEventListener("hashchange", () => this.open());
  }

  /** @param {KeyboardEvent} event */
  key(event) {
    if (event.target === speedMenu || event.ctrlKey || event.altKey || event.metaKey) return;
    /** @param {boolean} forward */
    const major = (forward) => this.index.nextMajorEvent(this.position, forward);
    const { shiftKey, target } = event;
    const usesSpace = target instanceof Element && target.matches("button, summary");
    /** @type {Record<string, (() => void) | undefined>} */
    const handlers = {
      ArrowLeft: () => this.show(shiftKey ? major(false) : this.position - 1),
      ArrowRight: () => this.show(shiftKey ? major(true) : this.position + 1),
      Home: () => this.show(0),
      End: () => this.show(this.index.lines.length - 1),
      v: () => this.violation(),
      i: () => this.timeline.zoom(2),
      o: () => this.timeline.zoom(0.5),
      "+": () => this.setSpeed(this.speed + 1),
      "-": () => this.setSpeed(this.speed - 1),
      " ": usesSpace ? undefined : () => this.toggle(),
    };
    if (!Object.hasOwn(handlers, event.key) || !handlers[event.key]) return;
    event.preventDefault();
    handlers[event.key]?.();
  }

  /** Jumps to the position in the URL fragment, or else to the opening position. */
  open() {
    const [, key, value] = /^#(line|t)=(\d+)$/.exec(location.hash) ?? [];
    if (key === "t") this.seek(Number(value));
    else if (key === "line") this.show(Number(value) - 1);
    else this.show(this.opening);
  }

  violation() {
    if (this.index.violation) this.show(this.index.violation.position);
  }

  /** @param {number} speed */
  setSpeed(speed) {
    this.speed = Math.max(0, Math.min(SPEEDS.length - 1, speed));
    speedMenu.selectedIndex = this.speed;
  }

  toggle() {
    this.playing = this.playing === null ? performance.now() : null;
    if (this.playing !== null && this.position === this.index.lines.length - 1) this.show(0);
    byId("play").textContent = this.playing === null ? "Play" : "Pause";
    if (this.playing !== null) requestAnimationFrame((now) => this.frame(now));
  }

  /** @param {number} now */
  frame(now) {
    if (this.playing === null) return;
    const t = this.t + (Math.max(0, now - this.playing) / 1000) * SPEEDS[this.speed];
    this.playing = now;
    this.seek(Math.min(t, this.index.end));
    if (t >= this.index.end) this.toggle();
    else requestAnimationFrame((next) => this.frame(next));
  }

  /**
   * Shows the cluster state at simulated time `t`.
   * @param {number} t
   */
  seek(t) {
    this.draw(this.index.positionAt(t), t);
  }

  /**
   * Shows the cluster state after the line at `position`.
   * @param {number} position
   */
  show(position) {
    const lineIndex = Math.max(0, Math.min(this.index.lines.length - 1, position));
    this.draw(lineIndex, this.index.lines[lineIndex].t);
  }

  /**
   * @param {number} position
   * @param {number} t
   */
  draw(position, t) {
    const cluster = this.index.stateAt(position, this.cached);
    const moved = position !== this.position;
    [this.position, this.t, this.cached] = [position, t, { position, cluster }];
    this.diagram.draw(cluster, t, position, SPEEDS[this.speed]);
    slider.value = String(t);
    this.timeline.moveCursor(t);
    const phase = cluster.phase && `${cluster.phase} phase, `;
    byId("clock").textContent =
      `${seconds(t)} s, ${phase}line ${position + 1} of ${this.index.lines.length}`;
    document.body.dataset.line = String(position + 1);
    if (!moved) return;
    this.logs.draw(cluster);
    /** @param {Map<number, Line>} map */
    const list = (map) => {
      const listed = [...map.values()].slice(0, LISTED_MAX).map((line) => describe(line));
      return map.size ? `${map.size}: ${listed.join(" | ")}` : "none";
    };
    const leaders = [...cluster.members.values()].flatMap((line) =>
      line.e === "member" && line.role === "leader" ? [`${line.node} in term ${line.term}`] : [],
    );
    byId("leader").textContent = leaders.join(", ") || "none";
    byId("faults").textContent = list(cluster.faults);
    byId("pending").textContent = list(cluster.pending);
    const { configured } = cluster;
    byId("members").textContent = configured
      ? `${describeConfiguration(configured)} (entry ${configured.index})`
      : this.unconfigured();
    this.events(position);
  }

  /** Describes the members of a trace that has applied no configuration so far. */
  unconfigured() {
    const { world, members } = this.index.header;
    if (world !== "protocol") return "no configuration applied yet";
    return `voters ${members.map(({ node }) => node).join(" ")}`;
  }

  /** @param {number} position */
  events(position) {
    const from = Math.max(0, position - LINES_AROUND);
    const around = this.index.lines.slice(from, position + LINES_AROUND + 1);
    const items = around.map((_, i) => this.eventItem(from + i));
    items[position - from].classList.add("now");
    byId("events").replaceChildren(...items);
  }

  /**
   * Returns a list item that describes the line at `position`, and jumps to it on a click.
   * @param {number} position
   * @param {string} [harm] What the line means for a lost entry, in place of its description.
   */
  eventItem(position, harm) {
    const line = this.index.lines[position];
    const item = document.createElement("li");
    item.textContent = `${seconds(line.t)} ${harm ?? describe(line)}`;
    item.classList.toggle("violation", line.e === "violation" && !blamesSchedule(line));
    item.classList.toggle("harm", Boolean(harm));
    item.classList.toggle("major", ["down", "begin", "end", "note", "phase"].includes(line.e));
    item.addEventListener("click", () => this.show(position));
    return item;
  }
}

window.addEventListener("error", (event) => {
  document.body.dataset.error = event.message;
});
const lines = byId("trace")
  .textContent.trim()
  .split("\n")
  .map((line) => JSON.parse(line));

// A trace has the older keywords of some actions. Show those that schedules have.
const classes = JSON.parse(byId("classes").textContent);
for (const [current, older] of JSON.parse(byId("renamed").textContent)) {
  classes[current] = classes[older];
  for (const line of lines) if (line.what === older) line.what = current;
}

if (lines[0].world === "protocol") {
  known.keys = false;
  known.logs = lines.some((line) => line.e === "member" && line.last > 0);
  known.durability = lines.some((line) => line.e === "member" && line.durable > 0);
  byId("no-logs").hidden = known.logs;
  byId("log-key").hidden = !known.durability;
  byId("short-log-key").hidden = known.durability || !known.logs;
}

// In a frame, the address is that of another page.
byId("address-hint").hidden = window.parent !== window;

const view = new View(lines, classes);
view.listen();
view.open();
document.body.dataset.ready = String(lines.length);

// The timeline of a trace: a time axis, and labelled lanes for the leader, the members, the
// requests and each class of faults. Its height does not depend on the number of events.

import { describe } from "./index.js";

/** @import { Line, TraceIndex } from "./index.js" */
/**
 * A time span in a lane. `colour` is a hue or a CSS variable.
 * @typedef {{ line: Line, endLine?: Line, from: number, to: number | null, label: string,
 *   colour: number | string, row?: number }} Bar
 * @typedef {{ name: string, bars: Bar[], rows: number, top: number, height: number }} Lane
 */

/** The width of the lanes' labels, in pixels, like all lengths here. */
const GUTTER = 84;
const AXIS_HEIGHT = 18;
const ROW_HEIGHT = 14;
/** Keeps a bar visible that begins as the run ends, such as that of a second leader. */
const LAST_BAR_WIDTH = 10;
const TICK_SPACING_MIN = 60;
/** Overlapping bars get thinner if a lane would exceed this height. */
const LANE_HEIGHT_MAX = 2 * ROW_HEIGHT;
const LANE_ROWS_MAX = 14;
/** With more members, they all share one lane. */
const MEMBER_LANES_MAX = 9;
/** @type {Record<string, number>} */
const CLASS_HUES = { link: 210, process: 0, disk: 28, clock: 280, operator: 140 };
/** @type {Record<string, number | string>} */
const ROLE_COLOURS = { leader: "--leader", follower: "--island", down: 0 };
const CANDIDATE_HUE = 290;

/**
 * Returns the names and bars of the lanes, from top to bottom.
 * @param {TraceIndex} index
 * @param {Record<string, string>} classes
 * @returns {[string, Bar[]][]}
 */
function laneContents(index, classes) {
  const roles = index.roles.map((span) => {
    const label = span.line.e === "member" ? span.line.role : "down";
    return { ...span, label, colour: ROLE_COLOURS[label] ?? CANDIDATE_HUE };
  });
  const leaders = roles.flatMap(({ line, ...bar }) =>
    line.e === "member" && line.role === "leader"
      ? [{ ...bar, line, label: `${line.node}, term ${line.term}` }]
      : [],
  );
  const members = Map.groupBy(
    roles.toSorted((a, b) => a.line.node - b.line.node),
    ({ line }) => `${index.isWitness(line.node) ? "witness" : "member"} ${line.node}`,
  );
  if (members.size > MEMBER_LANES_MAX) {
    members.clear();
    members.set(
      "members",
      roles.filter(({ label }) => label !== "follower"),
    );
  }
  const requests = [...index.operations.values()].map((span) => ({
    ...span,
    label: "",
    colour: "--curve",
  }));
  const actions = [...index.actions.values()].map((span) => {
    const [label, to] = [
      span.line.what,
      span.to ?? ("lasting" in span.line.with ? null : span.from),
    ];
    return { ...span, to, label, colour: CLASS_HUES[classes[label]] ?? 0 };
  });
  const faults = Map.groupBy(actions, ({ label }) =>
    classes[label] === "operator"
      ? "operator"
      : classes[label]
        ? `${classes[label]} faults`
        : "other actions",
  );
  return [
    ["leader", leaders],
    ...members,
    ["requests", requests.filter(({ to }) => to !== null)],
    [
      "no response",
      requests
        .filter(({ to }) => to === null)
        .map((bar) => ({ ...bar, to: bar.from, colour: "--bad" })),
    ],
    ...[...faults].sort(([a], [b]) => a.localeCompare(b)),
  ];
}

/**
 * Assigns each bar to the first free row, or else to the row that becomes free first. Returns the
 * number of rows.
 * @param {Bar[]} bars
 */
function assignRows(bars) {
  const ends = [0];
  for (const bar of bars) {
    bar.row = ends.findIndex((end) => end <= bar.from);
    if (bar.row < 0) {
      bar.row = ends.length < LANE_ROWS_MAX ? ends.length : ends.indexOf(Math.min(...ends));
    }
    ends[bar.row] = Math.max(ends[bar.row] ?? 0, bar.to ?? Infinity);
  }
  return ends.length;
}

export class Timeline {
  /**
   * @param {TraceIndex} index
   * @param {Record<string, string>} classes
   * @param {(t: number) => void} seek
   */
  constructor(index, classes, seek) {
    this.index = index;
    this.canvas = /** @type {HTMLCanvasElement} */ (document.getElementById("timeline"));
    this.cursor = /** @type {HTMLElement} */ (document.getElementById("cursor"));
    this.details = /** @type {HTMLElement} */ (document.getElementById("timeline-details"));
    /** The visible time range, and the time of the cursor. */
    this.range = { from: 0, length: index.end };
    this.t = 0;
    this.width = 0;
    this.height = AXIS_HEIGHT;
    /** @type {Lane[]} */
    this.lanes = [];
    for (const [name, bars] of laneContents(index, classes)) {
      if (bars.length === 0 && name !== "leader") continue;
      const rows = assignRows(bars);

      // A crash is drawn last, or the next bar would cover one with an immediate restart.
      bars.sort((a, b) => Number(a.label === "down") - Number(b.label === "down"));

      const height = Math.min(rows * ROW_HEIGHT, LANE_HEIGHT_MAX);
      this.lanes.push({ name, bars, rows, top: this.height, height });
      this.height += height + 2;
    }
    this.canvas.style.height = `${this.height}px`;
    this.canvas.ariaLabel = `Timeline: ${this.lanes.map(({ name }) => name).join(", ")}`;
    this.canvas.addEventListener("mousemove", (event) => this.showDetails(event));
    this.canvas.addEventListener("click", (event) => seek(this.time(event.offsetX)));
    const draw = () => this.draw();
    new ResizeObserver(draw).observe(this.canvas);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
    draw();
  }

  /** @param {number} t */
  x(t) {
    const share = Math.max(0, Math.min(1, (t - this.range.from) / this.range.length));
    return GUTTER + share * (this.width - GUTTER - 2);
  }

  /** @param {number} x */
  time(x) {
    const share = Math.max(0, Math.min(1, (x - GUTTER) / (this.width - GUTTER - 2)));
    return this.range.from + share * this.range.length;
  }

  /** @type {(from: number, to: number | null) => boolean} */
  isVisible(from, to) {
    return from <= this.range.from + this.range.length && (to ?? Infinity) >= this.range.from;
  }

  /** @param {number} t */
  moveCursor(t) {
    this.t = t;
    if (!this.isVisible(t, t)) this.zoom(1);
    this.cursor.style.left = `${this.x(t)}px`;
  }

  /**
   * Magnifies the timeline around the cursor, down to a range of one millisecond.
   * @param {number} factor
   */
  zoom(factor) {
    const length = Math.min(this.index.end, Math.max(1000, this.range.length / factor));
    this.range = {
      from: Math.max(0, Math.min(this.t - length / 2, this.index.end - length)),
      length,
    };
    this.draw();
  }

  /**
   * Shows the time up to `to`, from a little before `from`.
   * @param {number} from
   * @param {number} to
   */
  showRange(from, to) {
    const start = Math.max(0, from - Math.max(1000, (to - from) / 10));
    this.range = { from: start, length: Math.max(1, to - start) };
    this.draw();
  }

  draw() {
    const scale = window.devicePixelRatio || 1;
    this.width = Math.max(this.canvas.clientWidth, GUTTER + TICK_SPACING_MIN);
    [this.canvas.width, this.canvas.height] = [this.width * scale, this.height * scale];
    const context = /** @type {CanvasRenderingContext2D} */ (this.canvas.getContext("2d"));
    context.scale(scale, scale);
    [context.font, context.textBaseline] = ["11px system-ui, sans-serif", "middle"];
    const css = getComputedStyle(document.documentElement);
    /** @param {number | string} colour */
    const setColour = (colour) => {
      context.fillStyle =
        typeof colour === "string"
          ? css.getPropertyValue(colour)
          : `hsl(${colour} ${css.getPropertyValue("--bar")})`;
    };
    for (const t of this.ticks()) {
      setColour("--line");
      context.fillRect(this.x(t), 4, 1, this.height);
      setColour("--faint");
      const [label, x] = [`${t / 1e6} s`, this.x(t) + 3];
      if (x + context.measureText(label).width < this.width) context.fillText(label, x, 9);
    }
    for (const { name, bars, rows, top, height } of this.lanes) {
      setColour("--line");
      context.fillRect(0, top - 2, this.width, 1);
      setColour("--text");
      context.fillText(name, 4, top + height / 2, GUTTER - 8);
      for (const { from, to, row = 0, label, colour } of bars) {
        if (!this.isVisible(from, to)) continue;
        const x = Math.min(this.x(from), this.width - LAST_BAR_WIDTH);
        const y = top + (row * height) / rows;
        const width = Math.max(1.5, this.x(to ?? Infinity) - x - 1);
        setColour(colour);
        context.fillRect(x, y, width, height / rows - 1);
        if (!label || height / rows < ROW_HEIGHT) continue;
        // A short leadership shows only the member.
        const text = [label, label.split(",")[0]].find(
          (it) => context.measureText(it).width + 3 <= width,
        );
        setColour("--text");
        context.fillText(text ?? "", x + 2, y + ROW_HEIGHT / 2);
      }
    }
    for (const { t, e } of this.index.boundaries) {
      setColour(e === "violation" ? "--bad" : "--faint");
      if (this.isVisible(t, t)) context.fillRect(this.x(t), AXIS_HEIGHT - 2, 2, this.height);
    }
    this.cursor.style.left = `${this.x(this.t)}px`;
  }

  /** Returns the times of the axis: multiples of 1, 2 or 5 times a power of ten. */
  ticks() {
    const { from, length } = this.range;
    const least = Math.max(1, (length * TICK_SPACING_MIN) / (this.width - GUTTER));
    const decade = 10 ** Math.floor(Math.log10(least));
    const step = decade * ([1, 2, 5].find((factor) => factor * decade >= least) ?? 10);
    const [first, last] = [Math.ceil(from / step), Math.floor((from + length) / step)];
    return Array.from({ length: last - first + 1 }, (_, i) => (first + i) * step);
  }

  /** @param {MouseEvent} event */
  showDetails({ offsetX, offsetY }) {
    const [early, t, late] = [-3, 0, 3].map((slack) => this.time(offsetX + slack));
    const lane = this.lanes.findLast(({ top }) => top <= offsetY);
    const row = lane && Math.floor(((offsetY - lane.top) / lane.height) * lane.rows);
    const hovered = (lane?.bars ?? []).filter(
      (bar) => bar.row === row && bar.from <= late && early <= (bar.to ?? Infinity),
    );
    const text = hovered
      .slice(0, 3)
      .map(({ line, endLine }) => describe(line) + (endLine ? ` → ${describe(endLine)}` : ""));
    this.details.textContent = `${(t / 1e6).toFixed(6)} s  ${text.join(" | ")}`;
    this.canvas.title = text.join("\n");
  }
}

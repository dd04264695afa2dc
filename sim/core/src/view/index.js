// Random access to a trace. `TraceIndex` stores a checkpoint of the cluster state every few hundred
// lines, so that the state at any line can be rebuilt quickly. `describe` formats a line as text.

/**
 * The fields of each kind of trace line, as in `TraceEvent` in `trace.rs`.
 * @typedef {object} Events
 * @property {{ world: string, members: { node: number, island: number }[], links: number[][],
 *   faults_end: number, holm?: string, commit?: string, mutation?: string, program?: string }} holm
 * @property {{ id: number, kind: string, from: number, to: number, term: number, via?: number[],
 *   due: number, says: string }} sent
 * @property {{ id: number }} delivered
 * @property {{ id: number, kind: string, from: number, to: number, why: string }} lost
 * @property {{ node: number, role: string, term: number, start: number, last: number,
 *   last_term: number, durable: number, commit: number, applied: number, vote?: number }
 *   & Partial<Halves>} member
 * @property {{ node: number, terms: number[][] }} log
 * @property {{ index: number } & Halves} configured
 * @property {{ node: number, why: string }} down
 * @property {{ n: number, what: string, with: Record<string, number>, step?: string }} begin
 * @property {{ n: number, what: string }} end
 * @property {{ says: string }} note
 * @property {{ node: number, says: string }} said
 * @property {{ op: number, client: number, what: string, key: number, value: number, at: number,
 *   again: number }} asks
 * @property {{ op: number, client: number, value: number }} answered
 * @property {{ phase: string }} phase
 * @property {{ checker: string, says: string }} violation
 */
/** @typedef {{ voters: number[], outgoing: number[], learners: number[] }} Halves */
/**
 * A trace line of one of the given kinds.
 * @template {keyof Events} [Kind=keyof Events]
 * @typedef {{ [K in Kind]: { t: number, e: K } & Events[K] }[Kind]} Line
 */
/**
 * The time span of an operation or a fault. `to` is null if the span never ends.
 * @template {keyof Events} Kind
 * @typedef {{ line: Line<Kind>, from: number, to: number | null, endLine?: Line }} Span
 */

/** The number of lines between two checkpoints. */
const CHECKPOINT_LINES = 512;
/** The island number that marks the witness, as in `Site::island`. */
const WITNESS_ISLAND = 100;

/** The state of the cluster after a trace line. */
export class ClusterState {
  /** @type {Map<number, Line<"member" | "down">>} */ members;
  /** @type {Map<number, Line<"member">>} */ lastRunning;
  /** @type {Map<number, number[][]>} */ terms;
  /** @type {Map<number, Line<"sent">>} */ inFlight;
  /** @type {Map<number, Line<"begin">>} */ faults;
  /** @type {Map<number, Line<"asks">>} */ pending;
  /** @type {string} */ phase;
  /** @type {Line<"configured"> | null} */ configured;

  /** @param {ClusterState} [from] */
  constructor(from) {
    this.members = new Map(from?.members);
    this.lastRunning = new Map(from?.lastRunning);
    this.terms = new Map(from?.terms);
    this.inFlight = new Map(from?.inFlight);
    this.faults = new Map(from?.faults);
    this.pending = new Map(from?.pending);
    this.phase = from?.phase ?? "";
    this.configured = from?.configured ?? null;
  }

  /** @param {Line} line */
  apply(line) {
    switch (line.e) {
      case "member":
      case "down":
        this.members.set(line.node, line);
        if (line.e === "member") this.lastRunning.set(line.node, line);
        break;
      case "log":
        this.terms.set(line.node, line.terms);
        break;
      case "sent":
        this.inFlight.set(line.id, line);
        break;
      case "delivered":
      case "lost":
        this.inFlight.delete(line.id);
        break;
      case "begin":
        if ("lasting" in line.with) this.faults.set(line.n, line);
        break;
      case "end":
        this.faults.delete(line.n);
        break;
      case "asks":
        this.pending.set(line.op, line);
        break;
      case "answered":
        this.pending.delete(line.op);
        break;
      case "phase":
        this.phase = line.phase;
        break;
      case "configured":
        this.configured = line;
        break;
    }
  }
}

/** The lines of a trace, with checkpoints and the time spans of operations and faults. */
export class TraceIndex {
  /** @param {Line[]} lines */
  constructor(lines) {
    this.lines = lines;
    this.header = /** @type {Line<"holm">} */ (lines[0]);
    this.end = Math.max(1, lines[lines.length - 1].t);
    /** @type {ClusterState[]} */
    this.checkpoints = [];
    /** @type {number[]} */
    this.major = [];
    /** @type {{ line: Line<"lost">, position: number }[]} */
    this.lost = [];
    /** @type {Map<number, Span<"asks">>} */
    this.operations = new Map();
    /** @type {Map<number, Span<"begin">>} */
    this.actions = new Map();
    /** @type {Span<"member" | "down">[]} The periods in which a member keeps its role. */
    this.roles = [];
    /** @type {Map<number, string>} The names of an experiment's sites, by their island numbers. */
    this.sites = new Map();
    this.boundaries = lines.filter(({ e, t }) => e === "violation" || (e === "phase" && t > 0));
    this.violation = /** @type {{ line: Line, position: number } | null} */ (null);
    const cluster = new ClusterState();
    lines.forEach((line, position) => {
      if (position % CHECKPOINT_LINES === 0) this.checkpoints.push(new ClusterState(cluster));
      if (this.isMajorEvent(line, cluster)) this.major.push(position);
      this.record(line, position);
      cluster.apply(line);
    });
  }

  /** @param {number} node */
  isWitness(node) {
    return this.header.members.some((it) => it.node === node && it.island === WITNESS_ISLAND);
  }

  /** @param {number} island */
  islandName(island) {
    const site = this.sites.get(island);
    if (island === WITNESS_ISLAND) return site ? `${site} (witness)` : "witness";
    return site ?? `island ${island}`;
  }

  /**
   * Returns whether Shift+arrow stops at a line: a role change, a fault, a crash and so on.
   * @param {Line} line
   * @param {ClusterState} cluster
   */
  isMajorEvent(line, cluster) {
    if (line.e === "member") {
      const before = cluster.members.get(line.node);
      if (before?.e !== "member" || before.role !== line.role) return true;
      return line.role === "leader" && before.term !== line.term;
    }
    return ["down", "begin", "end", "note", "phase", "configured", "violation"].includes(line.e);
  }

  /**
   * Records lost messages, the violation, and the start and end of each time span.
   * @param {Line} line
   * @param {number} position
   */
  record(line, position) {
    switch (line.e) {
      case "member":
      case "down":
        if (this.major.at(-1) !== position) break;
        this.close(
          this.roles.findLast((span) => span.line.node === line.node),
          line,
        );
        this.roles.push({ line, from: line.t, to: null });
        break;
      case "note": {
        const [, island, site] = /^island (\d+) is the site (.+)$/.exec(line.says) ?? [];
        if (site) this.sites.set(Number(island), site);
        break;
      }
      case "lost":
        this.lost.push({ line, position });
        break;
      case "violation":
        this.violation = { line, position };
        break;
      case "begin":
        this.actions.set(line.n, { line, from: line.t, to: null });
        break;
      case "end":
        this.close(this.actions.get(line.n), line);
        break;
      case "asks":
        if (this.operations.has(line.op)) break;
        this.operations.set(line.op, { line, from: line.t, to: null });
        break;
      case "answered":
        this.close(this.operations.get(line.op), line);
        break;
    }
  }

  /** @type {(span: { to: number | null, endLine?: Line } | undefined, line: Line) => void} */
  close(span, line) {
    if (span) [span.to, span.endLine] = [line.t, line];
  }

  /**
   * Returns the position of the last line at or before time `t`.
   * @param {number} t
   */
  positionAt(t) {
    let [low, high] = [0, this.lines.length];
    while (low + 1 < high) {
      const middle = (low + high) >> 1;
      if (this.lines[middle].t <= t) low = middle;
      else high = middle;
    }
    return low;
  }

  /**
   * Returns the cluster state after a line, continuing from the `cached` state if possible.
   * @param {number} position
   * @param {{ position: number, cluster: ClusterState }} [cached]
   */
  stateAt(position, cached) {
    const checkpoint = Math.min(
      Math.floor((position + 1) / CHECKPOINT_LINES),
      this.checkpoints.length - 1,
    );
    const canResume =
      cached && cached.position <= position && cached.position + 1 >= checkpoint * CHECKPOINT_LINES;
    const cluster = canResume ? cached.cluster : new ClusterState(this.checkpoints[checkpoint]);
    const from = canResume ? cached.position + 1 : checkpoint * CHECKPOINT_LINES;
    for (let next = from; next <= position; next += 1) cluster.apply(this.lines[next]);
    return cluster;
  }

  /**
   * Returns the position of the next or previous major event.
   * @param {number} position
   * @param {boolean} forward
   */
  nextMajorEvent(position, forward) {
    if (forward) return this.major.find((other) => other > position) ?? this.lines.length - 1;
    return this.major.findLast((other) => other < position) ?? 0;
  }
}

/**
 * Returns the label for a member's place in its own configuration, or else in the applied one. It
 * is empty for an ordinary voter.
 * @param {number} node
 * @param {ClusterState} cluster
 */
export function membership(node, cluster) {
  const own = cluster.lastRunning.get(node);
  const configured = own?.voters ? /** @type {Halves} */ (own) : cluster.configured;
  if (!configured) return "";
  const { voters, outgoing, learners } = configured;
  const [isNew, isOld] = [voters.includes(node), outgoing.includes(node)];
  if (outgoing.length && (isNew || isOld)) {
    return isNew && isOld ? "both halves" : isNew ? "new half" : "old half";
  }
  return isNew ? "" : learners.includes(node) ? "learner" : "non-member";
}

/**
 * What the trace's numbers mean. The world `protocol` has commands instead of keys and values, and
 * its members need not reveal their logs, or how much of them is durable.
 */
export const known = { keys: true, logs: true, durability: true };

/**
 * Returns whether a violation is that of a line in the schedule, and not of a rule.
 * @param {Line} line
 */
export const blamesSchedule = (line) =>
  line.e === "violation" && ["expectation", "schedule"].includes(line.checker);

/**
 * Formats a trace line as text.
 * @param {Line} line
 */
export function describe(line) {
  /** @param {number} micros */
  const duration = (micros) => (micros >= 2 ** 63 ? "forever" : `${micros / 1000}ms`);
  /** @param {Record<string, number>} map */
  const keys = (map) =>
    Object.entries(map)
      .map(([key, value]) => ` ${key}=${key === "lasting" ? duration(value) : value}`)
      .join("");
  switch (line.e) {
    case "holm":
      return `${line.world} simulator, ${line.members.length} members`;
    case "sent": {
      const via = (line.via ?? []).map((relay) => `${relay} > `).join("");
      const ends = `${line.from} > ${via}${line.to}`;
      // A control message belongs to no term.
      const term = line.kind === "control" ? "" : ` term=${line.term}`;
      return `${ends} sends #${line.id} ${line.kind}${term} ${line.says}`;
    }
    case "delivered":
      return `#${line.id} arrives`;
    case "lost":
      return `#${line.id} ${line.kind} ${line.from} > ${line.to} is lost: ${line.why}`;
    case "member":
      return `${line.node} is ${describeState(line)}`;
    case "down":
      return `${line.node} is down: ${line.why}`;
    case "log": {
      const terms = line.terms.map(([first, term]) => `term ${term} from entry ${first}`);
      return `${line.node} has ${terms.join(", ")}`;
    }
    case "configured":
      return `entry ${line.index} is applied: ${describeConfiguration(line)}`;
    case "begin":
      if (line.step) return `${line.step} begins (${line.n})`;
      return `${line.what} begins (${line.n})${keys(line.with)}`;
    case "end":
      return `${line.what} ends (${line.n})`;
    case "note":
      return line.says;
    case "said":
      return line.node ? `${line.node} says: ${line.says}` : line.says;
    case "asks":
      if (!known.keys) {
        const request = line.what === "read" ? "read" : `command ${line.value}`;
        return `client ${line.client} sends to ${line.at}: ${request} (op ${line.op})`;
      }
      return (
        `client ${line.client} sends to ${line.at}: ${line.what} k${line.key} ${line.value}` +
        ` (op ${line.op}${line.again ? `, attempt ${line.again + 1}` : ""})`
      );
    case "answered":
      if (!known.keys) return `client ${line.client} receives a response (op ${line.op})`;
      return `client ${line.client} receives ${line.value} (op ${line.op})`;
    case "phase":
      return `the ${line.phase} phase begins`;
    case "violation": {
      const label = blamesSchedule(line) ? "UNEXPECTED" : "BROKEN";
      return `${label}: ${line.checker}: ${line.says}`;
    }
    default:
      return /** @type {Line} */ (line).e;
  }
}

/** @param {Line<"configured">} configured */
export const describeConfiguration = ({ voters, outgoing, learners }) =>
  (outgoing.length ? `joint, old half ${outgoing.join(" ")}, new half ` : "voters ") +
  voters.join(" ") +
  (learners.length ? `; learners ${learners.join(" ")}` : "");

/** @param {Line<"member">} line */
export function describeState(line) {
  if (!known.logs && !line.term) return line.role === "leader" ? "leader" : "not leader";
  const role = `${line.role}, term ${line.term}${line.vote ? `, vote for ${line.vote}` : ""}`;
  if (!known.logs) return role;

  const log = `${role}, log (${line.start}, ${line.last}@${line.last_term}]`;
  if (!known.durability) return `${log} commit ${line.commit}`;
  return `${log} durable ${line.durable} commit ${line.commit} applied ${line.applied}`;
}

// Finds the committed entries that a failing run has lost. By the time of the violation, the logs
// often agree again, so they no longer show it.

/** @import { Line } from "./index.js" */

/**
 * An entry, with the first member that has committed it, and the position of that trace line.
 * @typedef {{ index: number, term: number, node: number, position: number }} Commit
 */
/**
 * A trace line at which a member puts an entry of `term` in the place of a committed one.
 * @typedef {{ lost: Commit, term: number, node: number, position: number, verb: string }} Conflict
 */

/**
 * Returns the term of an entry, given the first index of each term.
 * @param {number[][]} terms
 * @param {number} index
 */
export const termAt = (terms, index) => terms.findLast(([from]) => from <= index)?.[1];

/** The committed entries that other entries have replaced. */
export class Harm {
  /** @param {Line[]} lines The lines of a failing run, or none. */
  constructor(lines) {
    /** @type {Map<number, Commit>} The first commit of each index. */
    this.commits = new Map();
    /** @type {Conflict[]} */
    this.conflicts = [];
    /** @type {Commit[]} */
    this.lost = [];
    /** @type {Map<number, number[][]>} */
    const terms = new Map();
    /** @type {Map<number, { line: Line<"member">, terms: number[][] }>} */
    const logs = new Map();

    lines.forEach((line, position) => {
      if (line.e === "log") terms.set(line.node, line.terms);
      if (line.e !== "member") return;

      const log = { line, terms: terms.get(line.node) ?? [] };
      this.compare(logs.get(line.node), log, position);
      logs.set(line.node, log);
    });
  }

  /**
   * Records what a member has overwritten and committed between two states of its log.
   * @param {{ line: Line<"member">, terms: number[][] } | undefined} before
   * @param {{ line: Line<"member">, terms: number[][] }} after
   * @param {number} position
   */
  compare(before, { line, terms }, position) {
    const { node, start, last } = line;

    // An overwritten log differs from the first index of one of its terms.
    for (const [index, term] of before && before.terms !== terms ? terms : []) {
      const lost = this.commits.get(index);
      const wasHeld = before && index <= before.line.last && termAt(before.terms, index);
      if (lost && lost.term === wasHeld && lost.term !== term && index > start && index <= last) {
        this.add({ lost, term, node, position, verb: "writes" });
        break;
      }
    }

    const first = Math.max(start, before?.line.commit ?? 0) + 1;
    for (let index = first; index <= Math.min(line.commit, last); index += 1) {
      const [term, lost] = [termAt(terms, index), this.commits.get(index)];
      if (term === undefined) continue;

      if (!lost) this.commits.set(index, { index, term, node, position });
      else if (lost.term !== term) this.add({ lost, term, node, position, verb: "commits" });
    }
  }

  /** @param {Conflict} conflict */
  add(conflict) {
    // An entry takes all later ones with it. Their conflicts would only repeat that of the first.
    if (this.lost.length === 0) {
      this.lost = [...this.commits.values()].filter(({ index }) => index >= conflict.lost.index);
      this.lost.sort((a, b) => a.index - b.index);
    }
    if (conflict.lost === this.lost[0]) this.conflicts.push(conflict);
  }

  /** Returns what the trace lines at some positions mean for the lost entries. */
  remarks() {
    /** @type {Map<number, string>} */
    const remarks = new Map();
    for (const { position, node, index, term } of this.lost) {
      remarks.set(position, `member ${node} commits up to entry ${index}, of term ${term}`);
    }
    for (const { position, node, lost, term, verb } of this.conflicts) {
      const change = `member ${node} ${verb} an entry of term ${term}`;
      remarks.set(position, `entry ${lost.index} was committed with term ${lost.term}; ${change}`);
    }
    return remarks;
  }

  /** Says which entries are lost, and where. */
  describe() {
    const [first, last] = [this.lost[0], this.lost.at(-1)];
    if (!last) return "";

    const subject =
      first === last
        ? `Log entry ${first.index}, of term ${first.term}, is lost`
        : `Log entries ${first.index} to ${last.index} are lost, beginning with one of term ${first.term}`;
    const commit = `Member ${last.node} had committed up to entry ${last.index}`;
    const [{ node, term, verb }] = this.conflicts;
    const change = `At index ${first.index}, member ${node} ${verb} an entry of term ${term}`;
    return `${subject}. ${commit}. ${change}.`;
  }
}

// The fragment of the page's address, which describes a run completely.

/**
 * The inputs of a run. It has a `schedule`, or a `seed` that generates one, or neither yet.
 * @typedef {object} Inputs
 * @property {string} [lesson] The lesson whose text and frames the page shows.
 * @property {string} mutation
 * @property {string} rule `broken` or `restored`.
 * @property {string} checkers `guarantees` or `all`.
 * @property {string} [seed]
 * @property {string} [from] The seed from which the schedule was shrunk.
 * @property {string} [schedule]
 */

/**
 * Returns the 32-bit FNV-1a hash of the fields. Only secure pages have the browser's digests.
 * @param {URLSearchParams} fields
 */
function checksum(fields) {
  const [OFFSET_BASIS, PRIME] = [0x811c9dc5, 0x01000193];
  const bytes = new TextEncoder().encode(String(fields));
  const hash = bytes.reduce((sum, byte) => Math.imul(sum ^ byte, PRIME), OFFSET_BASIS);
  return (hash >>> 0).toString(16);
}

/**
 * Returns the fragment for a run. The checksum comes first, so that a link that was cut has it.
 * @param {Inputs} inputs
 */
export function fragmentOf(inputs) {
  const { lesson, mutation, rule, checkers, seed, from, schedule } = inputs;
  const values = Object.entries({ lesson, mutation, rule, checkers, seed, from, schedule });

  const fields = new URLSearchParams();
  for (const [key, value] of values) if (value !== undefined) fields.set(key, value);
  return `#check=${checksum(fields)}&${fields}`;
}

/**
 * Returns the fields of a fragment, or null if it is damaged. One that was written by hand needs no
 * checksum.
 * @param {string} fragment
 * @returns {Partial<Inputs> | null}
 */
export function readFragment(fragment) {
  const fields = new URLSearchParams(fragment.slice(1));
  const expected = fields.get("check");
  fields.delete("check");

  const keys = ["lesson", "mutation", "rule", "checkers", "seed", "from", "schedule"];
  const isIntact =
    (expected === null || expected === checksum(fields)) &&
    [...fields.keys()].every((key) => keys.includes(key));
  return isIntact ? Object.fromEntries(fields) : null;
}

// Formats numbers and names for display.

/**
 * Matches a character that is invisible, looks like a space, or changes the layout of other text,
 * and a space at either end.
 */
export const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]|^ | $/gu;

/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", " ": "␣" };

/** @param {string} character */
export const escapeCharacter = (character) =>
  ESCAPES[character] ?? `\\u{${character.codePointAt(0)?.toString(16)}}`;

/**
 * Returns `text` with its invisible characters as escapes.
 * @param {string} text
 */
export const escape = (text) => text.replace(INVISIBLE, escapeCharacter);

/** @param {string} text */
export const toSentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

/** @type {(number: number | string, noun: string) => string} */
export const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} ms */
export function formatDuration(ms) {
  /** @type {[number, string][]} */
  const units = [
    [86400e3, "days"],
    [3600e3, "h"],
    [60e3, "min"],
  ];
  const unit = units.find(([length]) => ms >= 2 * length);
  if (unit) return `${Math.floor(ms / unit[0])} ${unit[1]}`;
  return ms < 1000 ? `${Math.round(ms)} ms` : `${Math.round(ms / 1000)} s`;
}

/**
 * Formats a size as `holm status` does: in the largest binary unit that fits.
 * @param {number} bytes
 */
export function formatBytes(bytes) {
  const power = [3, 2, 1].find((exponent) => bytes >= 1024 ** exponent);
  return power ? `${(bytes / 1024 ** power).toFixed(1)} ${"KMG"[power - 1]}iB` : `${bytes} B`;
}

/** @param {number} us */
export const formatMicros = (us) => `${(us / 1000).toFixed(us < 10000 ? 1 : 0)} ms`;

// Converts between stored values and the text that the page shows.

/** The number of characters to which a value in the table is truncated. */
export const VALUE_CHARS_MAX = 400;

/**
 * Decodes a base64 value as UTF-8 text, or as hexadecimal digits if it is not valid UTF-8.
 * @param {string} base64
 */
export function decodeValue(base64) {
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  try {
    return { text: new TextDecoder("utf-8", { fatal: true }).decode(bytes), isText: true };
  } catch {
    const digits = [...bytes.slice(0, VALUE_CHARS_MAX / 2)].map((byte) => byte.toString(16).padStart(2, "0"));
    return { text: `${bytes.length} bytes: ${digits.join("")}`, isText: false };
  }
}

// Converts between stored values and the text that the page shows.

/** The number of characters to which a value is truncated in a preview. */
const PREVIEW_CHARS_MAX = 400;
const BOM = "\ufeff";
/** The symbol that stands for a carriage return in the editor. */
const CR_SYMBOL = "↵";

/** @param {string} base64 */
export function fromBase64(base64) {
  const binary = atob(base64);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/**
 * Decodes UTF-8, including a byte order mark. Returns null for a binary value.
 * @param {Uint8Array} bytes
 */
export function decodeText(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Returns the beginning of a value: as text, or as hexadecimal digits if the value is binary.
 * @param {Uint8Array} bytes
 */
export function preview(bytes) {
  const text = decodeText(bytes);
  if (text !== null) {
    const start = Array.from(text.slice(0, 2 * PREVIEW_CHARS_MAX))
      .slice(0, PREVIEW_CHARS_MAX)
      .join("");
    return start === text ? text : `${start}…`;
  }
  const start = bytes.subarray(0, PREVIEW_CHARS_MAX / 2);
  const digits = Array.from(start, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return `${bytes.length} bytes: ${digits}${start.length < bytes.length ? "…" : ""}`;
}

/**
 * Prepares a value for a `textarea`, which turns every carriage return into a line feed. Returns
 * the `text` to show, `notes` for the user, and `restore`, which converts edited text into the
 * value to store. `restore` is null if the value can't be edited without loss.
 * @param {Uint8Array} bytes
 * @returns {{ text: string, notes: string[], restore: ((edited: string) => string) | null }}
 */
export function toEditable(bytes) {
  const stored = decodeText(bytes);
  if (stored === null) {
    return {
      text: preview(bytes),
      notes: ["The value is binary, and can't be edited here."],
      restore: null,
    };
  }
  const bom = stored.startsWith(BOM) ? BOM : "";
  const text = stored.slice(bom.length);
  const notes = bom ? ["The value begins with a byte order mark, which is kept."] : [];
  if (!text.includes("\r")) return { text, notes, restore: (edited) => bom + edited };
  if (!/[\r\n]/.test(text.replaceAll("\r\n", ""))) {
    return {
      text: text.replaceAll("\r", ""),
      notes: [...notes, "Lines end with CRLF, also new ones."],
      restore: (edited) => bom + edited.replaceAll("\n", "\r\n"),
    };
  }
  if (text.includes(CR_SYMBOL)) {
    return {
      text,
      notes: ["The value has mixed line endings, and can't be edited here."],
      restore: null,
    };
  }
  return {
    text: text.replaceAll("\r", CR_SYMBOL),
    notes: [...notes, `${CR_SYMBOL} stands for a carriage return.`],
    restore: (edited) => bom + edited.replaceAll(CR_SYMBOL, "\r"),
  };
}

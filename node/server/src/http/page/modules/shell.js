// Builds the command lines that the dialogs offer. A command means the same in bash, zsh and fish,
// and contains no control characters. If there is no such command, the functions return null.

import { BASE, storedToken } from "./api.js";
import { INVISIBLE } from "./format.js";

/** Larger values make commands that are too long to check before running them. */
const VALUE_BYTES_MAX = 8192;

/** @typedef {Record<string, string | number | boolean | undefined>} Flags */

/**
 * Quotes `text` as one word. Returns null if `text` is not entirely visible.
 * @param {string} text
 */
function quote(text) {
  if (/^[\w./:@+-]+$/.test(text)) return text;
  if (text.replaceAll(" ", "").search(INVISIBLE) >= 0) return null;
  // Between single quotes, fish treats a backslash as an escape, but bash and zsh don't. So quotes
  // and backslashes are escaped outside of the quotes.
  const quotePart = (/** @type {string} */ part) =>
    /^['\\]$/.test(part) ? `\\${part}` : `'${part}'`;
  return text.replace(/['\\]|[^'\\]+/g, quotePart) || "''";
}

/**
 * Returns a `holm` command line.
 * @param {string} subcommand
 * @param {(string | number)[]} operands
 * @param {Flags} flags A flag is omitted if its value is false or undefined.
 * @param {string[]} extraWords Flags that are quoted already.
 */
export function localCommand(subcommand, operands, flags, extraWords = []) {
  const options = Object.entries(flags)
    .flatMap(([name, value]) => {
      if (value === undefined || value === false) return [];
      if (value === true) return [`--${name}`];
      return String(value).startsWith("-") ? [`--${name}=${value}`] : [`--${name}`, String(value)];
    })
    .map(quote)
    .concat(extraWords);
  const values = operands.map((operand) => quote(String(operand)));
  const needsSeparator = operands.some((operand) => /^-./.test(String(operand)));
  const words = needsSeparator ? [...options, "--", ...values] : [...values, ...options];
  return words.includes(null) ? null : ["holm", subcommand, ...words].join(" ");
}

/**
 * Returns a `holm` command line that reaches the member in the same way as the page.
 * @param {string} subcommand
 * @param {(string | number)[]} operands
 * @param {Flags} flags
 */
export function command(subcommand, operands = [], flags = {}) {
  // The default port of `--endpoint` is not the browser's, and a comma separates endpoints.
  const port = BASE.port || (BASE.protocol === "https:" ? 443 : 80);
  const path = BASE.pathname.slice(0, -1).replaceAll(",", "%2C");
  const endpoint = `${BASE.protocol}//${BASE.hostname}:${port}${path}`;
  const token = storedToken() ? ["--token-file", '"$HOLM_TOKEN_FILE"'] : [];
  return localCommand(subcommand, operands, { ...flags, endpoint }, token);
}

/** Returns what the user must set up before running a `command`. */
export function prerequisites() {
  return [
    storedToken() && "Set HOLM_TOKEN_FILE to the path of a file that contains your token.",
    BASE.protocol === "https:" && "Set HOLM_CA to the path of the CA certificate.",
  ]
    .filter(Boolean)
    .join(" ");
}

/**
 * Returns the command that writes a value. A value that can't be an argument is piped.
 * @param {string} key
 * @param {Uint8Array} bytes
 * @param {Flags} flags
 */
export function putCommand(key, bytes, flags) {
  if (bytes.length > VALUE_BYTES_MAX) return null;
  // Invalid UTF-8 is decoded as U+FFFD. The argument `-` means standard input.
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  if (text !== "-" && !text.includes("\ufffd") && quote(text) !== null) {
    return command("kv put", [key, text], flags);
  }
  const format = Array.from(bytes, (byte, index) => {
    const character = String.fromCharCode(byte);
    if (character === "\n") return "\\n";
    // `printf` would take a leading dash for an option.
    const isLiteral = /(?!['\\%])[ -~]/.test(character) && !(index === 0 && character === "-");
    return isLiteral ? character : `\\${byte.toString(8).padStart(3, "0")}`;
  });
  const put = command("kv put", [key, "-"], flags);
  return put && `printf '${format.join("")}' | ${put}`;
}

// Builds the command lines that the dialogs offer.

/** @param {string} text */
const quoted = (text) => (/^[\w./:@%+=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
/** @param {(string | number)[]} words */
export const command = (...words) => ["holm", ...words.map(String).map(quoted), "--endpoint", location.host].join(" ");

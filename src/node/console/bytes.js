// Keys and values as text. Their bytes are held as `atob` returns them: a string with one character for each byte.

const TEXT_BYTES_MAX = 16_384;
const HEX_BYTES_MAX = 1024;
/** Fits a phone. */
const HEX_BYTES_PER_LINE = 8;

/** Control characters, and others that are invisible or reorder the text around them. Joiners are writing. */
const INVISIBLE = /(?!\p{Join_Control})[\p{C}\p{Zl}\p{Zp}]/gu;

/** @param {string} text */
export const utf8 = text => Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join("");

/** @param {string} byte */
const hex = byte => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** @param {string} text */
const escaped = text => text.replaceAll(INVISIBLE, letter => `\\u{${letter.codePointAt(0)?.toString(16)}}`);

/** Decodes at most `max` bytes. Returns null if they are not UTF-8. @param {string} bytes @param {number} max */
function decode(bytes, max) {
  const start = Uint8Array.from(bytes.slice(0, max), byte => byte.charCodeAt(0));
  try {
    // In a stream, a character that the limit cuts in two is not an error.
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(start, { stream: bytes.length > max });
  } catch {
    return null;
  }
}

/** One line, from at most `max` bytes. @param {string} bytes @param {number} max */
export function keyText(bytes, max) {
  const text = decode(bytes, max) ?? bytes.slice(0, max).replaceAll(/[^ -~]/g, byte => `\\x${hex(byte)}`);
  return escaped(text) + (bytes.length > max ? "…" : "");
}

/** @param {string} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += HEX_BYTES_PER_LINE) {
    const line = bytes.slice(start, start + HEX_BYTES_PER_LINE);
    const digits = Array.from(line, hex).join(" ");
    const offset = start.toString(16).padStart(4, "0");
    lines.push(`${offset}  ${digits.padEnd(3 * HEX_BYTES_PER_LINE)} ${line.replaceAll(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

/** The start of a value, as text or as a hex dump, and how many bytes that covers. @param {string} bytes */
export function preview(bytes) {
  const text = decode(bytes, TEXT_BYTES_MAX);
  if (text === null || text.includes("\0")) {
    return { binary: true, shown: Math.min(bytes.length, HEX_BYTES_MAX), text: hexDump(bytes.slice(0, HEX_BYTES_MAX)) };
  }
  const visible = text.replaceAll("\r\n", "\n").replaceAll(/[^\t\n]+/g, escaped);
  return { binary: false, shown: Math.min(bytes.length, TEXT_BYTES_MAX), text: visible };
}

/** @param {string} bytes */
export const toHex = (bytes, separator = " ") => Array.from(bytes, hex).join(separator);

/** Returns null unless the text has only whole bytes. @param {string} text */
export function fromHex(text) {
  const groups = text.split(/\s+/).map(group => group.replace(/^0x/i, ""));
  if (groups.some(group => group.length % 2 || /[^\da-f]/i.test(group))) return null;
  return groups.join("").replaceAll(/../g, pair => String.fromCharCode(parseInt(pair, 16)));
}

/** @param {string} text @param {string} newline */
export const fromText = (text, newline) => utf8(text.replaceAll("\n", newline));

/**
 * The value for a text area, which turns every line ending into LF. Returns null unless `fromText` restores each byte.
 * @param {string} bytes
 */
export function toText(bytes) {
  const newline = bytes.includes("\r\n") ? "\r\n" : "\n";
  const text = decode(bytes, bytes.length)?.replaceAll(newline, "\n");
  const isText = text !== undefined && !/(?![\t\n])\p{Cc}/u.test(text) && fromText(text, newline) === bytes;
  return isText ? { text, newline } : null;
}

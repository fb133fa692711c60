// Numbers, times and lists as text.

/** @import { ClockEntry, Trade } from "./types.js" */

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact" });
const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const LIST = new Intl.ListFormat("en-GB");

/** Groups digits with a narrow space, because many readers take a comma for the decimal mark. @param {number} value */
export const number = value => NUMBER.format(value).replaceAll(",", "\u202f");

/** @param {number} value */
export const compact = value => (value < 100_000 ? number(value) : COMPACT.format(value));

/** @param {number} bytes */
export function size(bytes) {
  const power = [3, 2, 1].find(candidate => bytes >= 1024 ** candidate) ?? 0;
  const value = bytes / 1024 ** power;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB"][power]}`;
}

/** @param {number} unixMs */
export const time = unixMs => TIME.format(unixMs);

/** @param {number} count @param {string} one @param {string} many */
export const plural = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;

/** @param {string} text */
export const capital = text => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {string[]} items */
export const list = items => LIST.format(items);

/** "node 1", or "nodes 1 and 2". @param {number[]} ids */
export const nodeList = ids => `${ids.length === 1 ? "node" : "nodes"} ${list(ids.map(String))}`;

/** @param {number} ms */
export function duration(ms) {
  if (ms < 1000) return `${ms < 10 ? Number(ms.toFixed(1)) : Math.round(ms)} ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)} s`;
  return ms < 7_200_000 ? `${Math.round(ms / 60_000)} min` : `${Math.round(ms / 3_600_000)} h`;
}

/** @param {number} seconds */
export const age = seconds => (seconds < 60 ? `${Math.max(0, Math.floor(seconds))} s` : duration(seconds * 1000));

/** Shortens every long hex value in a text. @param {string} text */
export const shortHex = text => text.replaceAll(/\b((?:0x)?[0-9a-f]{8})[0-9a-f]{24,}\b/gi, "$1…");

/** @param {ClockEntry[]} clock */
export const vector = clock => `[${clock.map(entry => `${entry.token_id}:${entry.sequence}`).join(", ")}]`;

/**
 * How a trade ended, in the words of the Reject and Cancel buttons, and the reason if that adds anything.
 * @param {Trade} trade @returns {{ word: string, why?: string | null }}
 */
export function outcome({ status, reason }) {
  if (reason === "Declined") return { word: "rejected" };
  if (reason === "Cancelled") return { word: "cancelled" };
  return { word: status === "refused" ? "failed" : status, why: reason };
}

/** @param {Trade} trade */
export function tradeSentence(trade) {
  const { proposer, payer, payee, amount, price, status } = trade;
  const what = `${plural(amount, "credit")}`;
  const cost = price ? ` at ${price}` : "";
  if (status === "settled") return `Node ${payer} sold ${what} to node ${payee}${cost}.`;
  if (status === "open" || status === "confirmed") {
    return proposer === payer
      ? `Node ${payer} offers to sell ${what} to node ${payee}${cost}.`
      : `Node ${payee} offers to buy ${what} from node ${payer}${cost}.`;
  }
  const { word, why } = outcome(trade);
  return `The sale of ${what} from node ${payer} to node ${payee} ${why ? `failed: ${why}` : `was ${word}`}.`;
}

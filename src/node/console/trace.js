// Interprets trace events: pairs each receive with its send, describes events in words, and writes ShiViz logs. These
// functions have no side effects.

import { list, vector } from "./format.js";

/** @import { TraceEvent } from "./types.js" */

/** @param {TraceEvent} event */
export const isSend = ({ event }) => event === "send" || event === "relay";

/**
 * Maps each receive to its send, if that is among the events. Copies of a trade message are identical, so they are
 * matched from the end: the last arrival with the last copy sent before it, and so on.
 * @param {TraceEvent[]} events Ordered by time.
 */
export function pair(events) {
  /** @type {Map<string, TraceEvent[]>} */
  const sends = new Map();
  for (const send of events.filter(isSend)) {
    const key = `${send.id} ${send.node}`;
    sends.set(key, [...(sends.get(key) ?? []), send]);
  }
  /** @type {Map<TraceEvent, TraceEvent>} */
  const pairs = new Map();
  const used = new Set();
  for (const receive of events.filter(({ event }) => event === "receive").toReversed()) {
    const { id, node, peer, time_us: arrival } = receive;
    const copies = sends.get(`${id} ${peer}`)?.filter(send => send.time_us <= arrival && (send.peer ?? node) === node);
    // One copy can arrive over several paths.
    const send = copies?.findLast(copy => !used.has(`${copy.key} ${node}`)) ?? copies?.at(-1);
    if (!send) continue;
    used.add(`${send.key} ${node}`);
    pairs.set(receive, send);
  }
  return pairs;
}

/** @param {TraceEvent} held */
export function whyHeld({ waits_for: missing = [] }) {
  if (!missing.length) return "the log does not list its sender's session yet";
  const messages = missing.map(entry => `message ${entry.sequence} of node ${entry.token_id}`);
  return `it depends on ${list(messages)}, which had not been delivered`;
}

/**
 * What happened, as a sentence without its subject. It contains no text that a user wrote.
 * @param {TraceEvent} record
 */
export function describe(record) {
  const { event, kind, peer, term, trade, clock } = record;
  const message = [kind, term !== undefined && `for term ${term}`, trade && `of trade ${trade}`, clock && vector(clock)]
    .filter(Boolean)
    .join(" ");
  switch (event) {
    case "send":
      return `sent ${message} to ${peer === undefined ? "all members" : `node ${peer}`}`;
    case "relay":
      return `relayed ${message} to node ${peer}`;
    case "receive":
      return `received ${message} from node ${peer}`;
    case "held":
      return `held back ${message}: ${whyHeld(record)}`;
    case "delivered":
      return `delivered ${message}`;
    case "suspected":
      return `marked node ${peer} SUSPECTED, because its heartbeat is late`;
    case "failed":
      return `marked node ${peer} FAILED, because its heartbeats stopped`;
    case "alive":
      return `received a heartbeat from node ${peer} again`;
    case "elect":
      return `called the contract's elect with the ballots for term ${term}`;
    case "elected":
      return `saw its elect transaction for term ${term} succeed`;
    case "elect_failed":
      return `saw its elect transaction for term ${term} fail`;
    case "leader":
      return `became the leader of term ${term}`;
    case "missed":
      return "has a gap in its trace: it restarted, nobody was watching, or events came too fast";
    default:
      return event;
  }
}

/** The first line of a ShiViz file is the expression that parses it. The second separates executions, and is empty. */
const SHIVIZ_HEADER = String.raw`(?<event>.*)\n(?<host>\S*) (?<clock>{.*})`;

/**
 * ShiViz wants a vector clock that counts every event from 1, whereas Synod's clocks count only trade messages. This
 * computes one from the sends and receives.
 * @param {TraceEvent[]} events Ordered by time.
 */
export function toShiViz(events) {
  const pairs = pair(events);
  // The clock of each event, and the latest clock of each host.
  /** @type {Map<TraceEvent | string | undefined, Record<string, number>>} */
  const clocks = new Map();
  const entries = events.map(event => {
    const host = `node${event.node}`;
    const clock = { ...clocks.get(host) };
    for (const [other, count] of Object.entries(clocks.get(pairs.get(event)) ?? {})) {
      clock[other] = Math.max(clock[other] ?? 0, count);
    }
    clock[host] = (clock[host] ?? 0) + 1;
    clocks.set(host, clock).set(event, clock);
    return `${describe(event)}\n${host} ${JSON.stringify(clock)}\n`;
  });
  return `${SHIVIZ_HEADER}\n\n${entries.join("")}`;
}

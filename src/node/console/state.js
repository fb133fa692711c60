// Everything that the console knows. poll.js writes it, and the views read it. Every list has a limit.

/** @import { Balances, Increment, Lab, Member, Sample, Status, Tone, Trade, TraceEvent } from "./types.js" */

export const ROWS_MAX = 100;
export const TRACE_EVENTS_MAX = 1000;
export const CHART_WINDOW_MS = 60_000;

export const state = {
  /** The status of the observer: the node that served the page, or under `synod up` the leader if there is one. */
  status: /** @type {Status | null} */ (null),
  /** The members as the observer sees them. */
  members: /** @type {Member[]} */ ([]),
  /** The status of each node that responded to the last poll. */
  statuses: /** @type {Map<number, Status>} */ (new Map()),
  lab: /** @type {Lab | null} */ (null),
  /** The node whose data is shown and that receives writes. Only the user changes it. */
  home: 0,
  /** The members that do not keep up with the observer's log. */
  stalled: /** @type {number[]} */ ([]),
  /** The last known API address of each member. */
  addresses: /** @type {Map<number, string>} */ (new Map()),
  /** When the server that served the page stopped responding. */
  unreachableSince: /** @type {number | null} */ (null),
  /** True if the node wants the API token for reads. */
  locked: false,
  balances: /** @type {Balances | null} */ (null),
  offers: /** @type {Trade[]} */ ([]),
  /** True if there are older trades or increments than those below. */
  isHistoryCut: false,
  // These four lists are newest first.
  trades: /** @type {Trade[]} */ ([]),
  increments: /** @type {Increment[]} */ ([]),
  failures: /** @type {{ time: number, tone: Tone, text: string }[]} */ ([]),
  lines: /** @type {{ time: number, text: string }[]} */ ([]),
  writeRates: /** @type {Sample[]} */ ([]),
  latencies: /** @type {Sample[]} */ ([]),
  /** Ordered by time. The array is replaced on every change. */
  trace: /** @type {TraceEvent[]} */ ([]),
};

const changes = new EventTarget();
let scheduled = false;

/** @param {() => void} listener */
export const onChange = listener => changes.addEventListener("change", listener);

/** Redraws the page, once for any number of calls in a row. */
export function changed() {
  if (scheduled) return;
  scheduled = true;
  setTimeout(() => {
    scheduled = false;
    changes.dispatchEvent(new Event("change"));
  });
}

/** @template T @param {T[]} rows Newest first. @param {T[]} added Oldest first. */
export const prepend = (rows, added) => [...added.toReversed(), ...rows].slice(0, ROWS_MAX);

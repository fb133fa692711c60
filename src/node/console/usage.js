// The Overview's figures on the store, its clients, gas and the anchor.

import { html } from "./dom.js";
import { age, compact, number, size } from "./format.js";
import { state } from "./state.js";

/** @import { Child } from "./dom.js" */
/** @import { Status, Tone } from "./types.js" */

/** The share of a quota from which it is shown as a warning. */
const NEARLY_FULL = 0.8;
const ETHER = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, roundingMode: "floor", useGrouping: false });

/** @param {string} name @param {string} value @param {Child} detail @param {Tone | false} tone */
const figure = (name, value, detail, tone = false) =>
  html(
    "div",
    { "data-key": name, class: tone },
    html("dt", {}, name),
    html("dd", {}, html("b", {}, value), html("small", {}, detail)),
  );

/** @param {string} name @param {number} count @param {number} used @param {number} quota */
const space = (name, count, used, quota) =>
  figure(name, number(count), `${size(used)} of ${size(quota)}`, used > quota * NEARLY_FULL && "warn");

/** @param {Status} status */
function store({ usage, muted, can_write: canWrite, token_id: node }) {
  if (!usage || muted) {
    const why = canWrite ? "not known yet" : "sign in to see";
    return ["Keys", "Leases", "Watchers", "Applications"].map(name => figure(name, "–", why));
  }
  const watchers = [...state.statuses.values()].reduce((sum, status) => sum + (status.usage?.watchers ?? 0), 0);
  return [
    space("Keys", usage.keys, usage.size_bytes, usage.quota_bytes),
    figure("Leases", number(usage.leases), "on shared keys"),
    figure("Watchers", number(watchers), state.lab ? "at all nodes" : `at node ${node}`),
    space("Applications", usage.apps, usage.apps_size_bytes, usage.apps_quota_bytes),
  ];
}

/** @param {Status} status */
function gasLeft({ chain: { gas } }) {
  if (!gas) return figure("Gas left", "–", "not known yet");
  const elections = `${compact(gas.elections_left)} election${gas.elections_left === 1 ? "" : "s"}`;
  return figure("Gas left", `${ETHER.format(Number(gas.balance))} ETH`, elections, gas.low && "warn");
}

/** @param {Status} status */
function anchorAge({ anchor }) {
  if (!anchor) return figure("Anchor", "–", "not in use");
  const value = anchor.block_time ? `${age(Date.now() / 1000 - anchor.block_time)} old` : "none yet";
  if (anchor.conflict) return figure("Anchor", value, "contradicts the log", "bad");
  if (anchor.overdue) return figure("Anchor", value, "overdue", "warn");
  return figure("Anchor", value, anchor.size ? `up to entry ${compact(anchor.size)}` : `every ${age(anchor.interval_s)}`);
}

/** @param {Status} status */
export const usageFigures = status => [...store(status), gasLeft(status), anchorAge(status)];

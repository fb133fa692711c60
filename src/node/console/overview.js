// The Overview: the cluster diagram, the counter, two charts, usage, and recent elections, failures and trades.

import { Writer, at } from "./api.js";
import { diagram } from "./diagram.js";
import { byId, html, report, show, svg } from "./dom.js";
import { duration, number, plural, time, tradeSentence } from "./format.js";
import { warnings } from "./health.js";
import { refresh } from "./poll.js";
import { refuseIfDown, reportFailure } from "./session.js";
import { CHART_WINDOW_MS, state } from "./state.js";
import { usageFigures } from "./usage.js";

/** @import { Child } from "./dom.js" */
/** @import { Sample, Status, Tone } from "./types.js" */

const RECENT_TRADES_MAX = 20;
/** The write rate is averaged over this many samples of about a second. */
const RATE_SAMPLES = 5;

const writer = new Writer();

/** The node of each click that has not been sent yet. @type {number[]} */
const clicks = [];

async function increment() {
  if (refuseIfDown("added")) return;
  clicks.push(state.home);
  while (!writer.busy && clicks.length) {
    report("added", "neutral", "Waiting for the commit…");
    try {
      const result = await writer.send(at(Number(clicks.shift()), "/increment?forward=true"), { count: 1 }, "increment");
      report("added", "ok", `Committed ${number(result.new_value)} in log entry ${number(result.index)}.`);
      refresh();
    } catch (error) {
      const dropped = clicks.splice(0).length;
      if (dropped && error instanceof Error) error.message = `${plural(dropped, "later click was", "later clicks were")} not sent. ${error.message}`;
      reportFailure("added", error);
    }
  }
}

export function init() {
  byId("add").addEventListener("click", increment);
}

/** One bar for each sample. @param {Sample[]} all @param {string} reading @param {(value: number) => string} format */
function chart(all, reading, format) {
  const now = Date.now();
  const samples = all.filter(sample => now - sample.time < CHART_WINDOW_MS && sample.value > 0);
  const peak = Math.max(0, ...samples.map(sample => sample.value));
  const bars = samples.map(({ time: taken, value }) => {
    const [x, height] = [99 - (99 * (now - taken)) / CHART_WINDOW_MS, Math.max(4, (100 * value) / peak)];
    return svg("rect", { x: x.toFixed(1), y: 100 - height, width: 1.2, height });
  });
  return [
    html("div", { class: "reading" }, html("b", {}, reading), peak > 0 && html("span", {}, `peak ${format(peak)}`)),
    svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" }, ...bars),
  ];
}

function renderCharts() {
  /** @param {number} value */
  const rate = value => number(value < 10 ? Number(value.toFixed(1)) : Math.round(value));
  /** @param {Sample} sample */
  const isCurrent = sample => Date.now() - sample.time < CHART_WINDOW_MS;
  const recent = state.writeRates.filter(isCurrent).slice(-RATE_SAMPLES);
  const mean = recent.reduce((sum, sample) => sum + sample.value, 0) / recent.length;
  show("writes", ...chart(state.writeRates, recent.length ? rate(mean) : "–", rate));
  const latency = state.latencies.findLast(isCurrent);
  show("latency", ...chart(state.latencies, latency ? duration(latency.value) : "–", duration));
}

/** @param {Tone} tone @param {string} when @param {Child[]} content */
const row = (tone, when, ...content) =>
  html("li", { class: `entry ${tone}` }, html("span", {}, ...content), html("small", {}, when));

/** @param {Status} status */
function elections({ term, log_terms: terms }) {
  const rows = terms.flatMap((entry, index) => {
    if (entry.term === terms[index - 1]?.term) {
      return row("neutral", "off chain", `Node ${entry.leader} took over in a fast election`);
    }
    const first = index > 0 ? terms[index - 1].term + 1 : entry.term;
    const skipped = first === entry.term - 1 ? `Term ${first}` : `Terms ${first} to ${entry.term - 1}`;
    return [
      first < entry.term && row("neutral", "", `${skipped}: nobody became leader`),
      row(
        entry.term === term ? "info" : "neutral",
        `block ${number(entry.block)}`,
        `Term ${entry.term}: node ${entry.leader} elected${entry.voted_muted.length ? " in a cold start" : ""}`,
        html("code", { title: "The transaction that elected it" }, entry.tx),
      ),
    ];
  });
  const unlogged = term > (terms.at(-1)?.term ?? 0);
  return [unlogged && row("info", "", `Term ${term} has not started in the log yet`), ...rows.toReversed()];
}

/** @param {Status} status */
function failures(status) {
  const losses = status.recoveries > 0 && `Owners accepted a loss of data ${plural(status.recoveries, "time")}.`;
  return [
    losses && row("bad", "", losses),
    ...warnings(status).map(text => row("warn", "now", text)),
    ...state.failures.map(failure => row(failure.tone, time(failure.time), failure.text)),
  ];
}

export function render() {
  const { status, home } = state;
  show("count-source", home > 0 && `at node ${home}`);
  if (!status) return;
  const facts = [
    status.term > 0 && `term ${status.term}`,
    status.required_votes > 0 && `quorum ${status.required_votes}`,
    `as seen by node ${status.token_id}`,
  ];
  show("facts", facts.filter(Boolean).join(" · "));
  show("diagram", diagram());
  const own = state.statuses.get(home);
  show("count", own && !own.muted ? number(own.counter_value) : "–");
  show("latency-source", `at node ${status.token_id}`);
  show("writes-source", status.can_write || status.usage ? "last minute" : "sign in to see");
  renderCharts();
  show("usage", ...usageFigures(status));
  show("chain", `chain ${status.chain.chain_id}`);
  show("elections", ...elections(status));
  show("failures", ...failures(status));
  const trades = state.trades.slice(0, RECENT_TRADES_MAX);
  show(
    "recent-trades",
    ...trades.map(trade =>
      row(trade.status === "settled" ? "ok" : "neutral", time((trade.timestamp ?? 0) * 1000), tradeSentence(trade)),
    ),
  );
}

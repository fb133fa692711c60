// The Ledger view: the trade form, balances, open offers and the history of writes.

import { ApiError, IN_LAB, Writer, asNode, isUndecided, post } from "./api.js";
import { byId, field, html, onClick, report, show } from "./dom.js";
import { capital, number, outcome, plural, time, tradeSentence } from "./format.js";
import { parseAmount, parseNote, parsePartner, parsePrice } from "./input.js";
import { refresh } from "./poll.js";
import { refuseIfDown, reportFailure } from "./session.js";
import { ROWS_MAX, state } from "./state.js";

/** @import { Child } from "./dom.js" */
/** @import { Increment, Trade } from "./types.js" */

const writer = new Writer();
/**
 * The last offer from the form, until its outcome has been shown, and the newest log index at that time.
 * @type {{ offer: Trade, after: number } | null}
 */
let awaited = null;
/** The node that was sent an offer whose outcome is unknown, or 0. */
let undecidedAt = 0;
/** The other node for which the user has been warned about that offer, or 0. */
let warnedAt = 0;

/** Parses a field, and marks it if that fails. @template T @param {string} id @param {(text: string) => T} parse */
function read(id, parse) {
  try {
    return parse(field(id).value);
  } catch (error) {
    field(id).ariaInvalid = "true";
    field(id).focus();
    throw error;
  }
}

function readForm() {
  for (const input of byId("trade").querySelectorAll("input")) input.ariaInvalid = null;
  try {
    return {
      type: field("side").value,
      amount: read("amount", parseAmount),
      with: read("with", text => parsePartner(text, state.members, state.home)),
      price: read("price", parsePrice),
      note: read("note", parseNote),
      // The counterparty may take long to answer, and a waiting request would hold a connection.
      wait: false,
    };
  } catch (error) {
    report("traded", "bad", /** @type {Error} */ (error).message);
    return null;
  }
}

/** An idempotency key holds only at one node, so a retry at another would be a second trade. */
function warnOfOtherNode() {
  warnedAt = state.home;
  field("amount").value = "";
  report(
    "traded",
    "warn",
    `Nothing was sent: node ${undecidedAt}'s offer may still settle, and you now act as node ${state.home}. ` +
      `To make a separate offer as node ${state.home}, enter the credits again.`,
  );
}

async function offer() {
  if (writer.busy || refuseIfDown("traded")) return;
  awaited = null;
  const [node, after] = [state.home, state.trades[0]?.index ?? 0];
  if (undecidedAt && node !== undecidedAt && node !== warnedAt) return warnOfOtherNode();
  const body = readForm();
  if (!body) return;
  report("traded", "neutral", "Sending the offer…");
  try {
    const { trade } = await writer.send(asNode(node, "/trades"), body, JSON.stringify([node, body]));
    awaited = { offer: trade, after };
    // Another submit would get a new idempotency key, so it must not find the same offer in the form.
    field("amount").value = "";
    report("traded", "neutral", `Offer ${trade.id} is waiting for node ${trade.with}.`);
    refresh();
  } catch (error) {
    if (error instanceof ApiError && isUndecided(error)) [undecidedAt, warnedAt] = [node, 0];
    reportFailure("traded", error);
  }
  if (writer.decided) undecidedAt = 0;
}

/** @param {DOMStringMap} button */
async function answer({ node, trade, action }) {
  try {
    await post(asNode(Number(node), `/trades/${trade}/${action}`));
    report("answered", "ok", `Node ${node} ${action === "cancel" ? "cancelled" : `${action}ed`} offer ${trade}.`);
    // The button disappears with its offer. From the list, Tab leads to the remaining offers.
    if (document.activeElement?.matches(`body, [data-trade="${trade}"]`)) byId("open").focus({ preventScroll: true });
    refresh();
  } catch (error) {
    reportFailure("answered", error);
  }
}

/** The decision about an offer. After a restart, its node signs it again under a new id. @param {Trade} offer @param {number} after */
function decisionOn(offer, after) {
  /** @param {Trade} trade */
  const terms = trade => JSON.stringify([trade.proposer, trade.type, trade.with, trade.amount, trade.price, trade.note]);
  /** @param {Trade} trade */
  const incarnation = trade => Number(trade.id.split("-")[1]);
  /** @param {Trade} trade */
  const repeats = trade => (trade.index ?? 0) > after && incarnation(trade) > incarnation(offer) && terms(trade) === terms(offer);
  return state.trades.find(trade => trade.id === offer.id) ?? state.trades.findLast(repeats);
}

export function init() {
  byId("only-trades").addEventListener("change", render);
  byId("trade").addEventListener("submit", event => {
    event.preventDefault();
    void offer();
  });
  onClick(byId("open"), "button", answer);
}

/** @param {Trade} trade */
function offerRow(trade) {
  /** @param {string} action @param {number} node */
  const button = (action, node) =>
    html(
      "button",
      {
        type: "button",
        class: action === "accept" && "primary",
        "data-key": action,
        "data-action": action,
        "data-node": node,
        "data-trade": trade.id,
      },
      capital(action),
    );
  const cancellable = trade.status === "open" && (trade.proposer === state.home || IN_LAB);
  const stage = trade.status === "open" ? `waiting for node ${trade.with}` : "accepted, waiting for the commit";
  return html(
    "li",
    { "data-key": trade.id },
    html(
      "div",
      {},
      html("b", {}, tradeSentence(trade)),
      html("small", {}, trade.note && html("q", {}, html("bdi", {}, trade.note)), ` ${trade.id} · ${stage}`),
    ),
    html(
      "div",
      { class: "actions" },
      trade.asks_you && button("accept", trade.with),
      trade.asks_you && button("reject", trade.with),
      cancellable && button("cancel", trade.proposer),
    ),
  );
}

/** @param {Trade | Increment} write @param {Child[]} cells Operation, amount, price, note and result. */
function historyRow({ index, timestamp }, ...[operation, amount, price, note, result]) {
  return html(
    "tr",
    {},
    html("td", { class: "minor" }, number(index ?? 0)),
    html("td", { class: "minor" }, time((timestamp ?? 0) * 1000)),
    html("td", {}, operation),
    html("td", { class: "number" }, amount),
    html("td", { class: "number" }, price),
    html("td", { class: "note" }, html("bdi", {}, note)),
    html("td", {}, result),
  );
}

/** @param {Trade} trade */
function tradeRow(trade) {
  const { word, why } = outcome(trade);
  const pill = html("span", { class: `pill ${trade.status === "settled" ? "ok" : "warn"}` }, word);
  const result = html("span", {}, pill, why && html("small", {}, ` ${why}`));
  return historyRow(
    trade,
    `Node ${trade.payer} → node ${trade.payee}`,
    plural(trade.amount, "credit"),
    trade.price,
    trade.note,
    result,
  );
}

/** @param {Increment} increment */
function incrementRow(increment) {
  const leader = state.members.find(member => member.wallet_address === increment.leader);
  const result = html(
    "small",
    {},
    `now ${number(increment.new_value)}`,
    leader && html("span", { class: "minor" }, `, led by node ${leader.token_id}`),
  );
  return historyRow(increment, "Counter", `+${number(increment.count)}`, "", "", result);
}

function renderBalances() {
  const { balances = [], total = 0, total_wh: found, issued_wh: issued } = state.balances ?? {};
  const largest = Math.max(...balances.map(account => account.balance)) || 1;
  const rows = balances.map(({ token_id: id, balance }) =>
    html(
      "li",
      { class: id === state.home && "own" },
      html("span", {}, `Node ${id}`),
      html("i", { style: `--share: ${balance / largest}` }),
      html("b", {}, number(balance)),
    ),
  );
  show("balances", ...rows);
  if (found === issued) report("sum", "neutral", state.balances ? `${plural(total, "credit")}, as issued` : "");
  else report("sum", "bad", `Wrong total: ${found} Wh, but ${issued} Wh were issued`);
}

export function render() {
  const partners = state.members.filter(member => member.token_id !== state.home);
  show("trader", state.home > 0 && `as node ${state.home}`);
  show("partners", ...partners.map(member => html("option", { value: `node ${member.token_id}` })));
  field("with").placeholder = partners.length ? `node ${partners[0].token_id}` : "";
  renderBalances();
  show("open", ...state.offers.map(offerRow));
  const increments = field("only-trades").checked ? [] : state.increments;
  const writes = [...state.trades, ...increments].toSorted((a, b) => (b.index ?? 0) - (a.index ?? 0));
  show("history", ...writes.map(write => ("id" in write ? tradeRow(write) : incrementRow(write))));
  show("history-note", state.isHistoryCut ? `the newest ${ROWS_MAX} of each kind` : "newest first");
  const decided = awaited && decisionOn(awaited.offer, awaited.after);
  if (decided) {
    const note = decided.note ? ` Note: ${decided.note}` : "";
    report("traded", decided.status === "settled" ? "ok" : "bad", tradeSentence(decided) + note);
    awaited = null;
  }
}

// The Timeline view: the controls of the space-time diagram, and the details of the selected event or trade.

import { IN_LAB } from "./api.js";
import { roleOf } from "./diagram.js";
import { byId, html, icon, onClick, saveFile, show } from "./dom.js";
import { duration, time, tradeSentence } from "./format.js";
import { FAMILIES, draw, familyOf } from "./spacetime.js";
import { ROWS_MAX, state } from "./state.js";
import { describe, pair, toShiViz, whyHeld } from "./trace.js";

/** @import { ClockEntry, TraceEvent } from "./types.js" */

/** The diagram follows new events while it is scrolled to within this many pixels of its end. */
const FOLLOW_WITHIN = 40;

/** The events at the moment of the pause. @type {TraceEvent[] | null} */
let frozen = null;
/** @type {{ key?: string, trade?: string }} */
let selection = {};
const hiddenFamilies = new Set(["other"]);
/** The inputs of the last drawing, which is too costly to repeat on every poll. */
let drawn = { events: state.trace, settings: "" };

const allEvents = () => frozen ?? state.trace;

/** A delivery is worth a mark only if the message had been held back. */
function visibleEvents() {
  const held = new Set();
  return allEvents().filter(({ event, node, kind, trade }) => {
    if (event === "held") held.add(`${node} ${kind} ${trade}`);
    if (event === "delivered" && !held.has(`${node} ${kind} ${trade}`)) return false;
    return !kind || !hiddenFamilies.has(familyOf(kind));
  });
}

/** @param {typeof selection} wanted */
function select(wanted) {
  selection = wanted;
  render();
  const first = byId("canvas").querySelector(wanted.key ? `[data-key="${wanted.key}"]` : ".selected");
  first?.scrollIntoView({ block: "nearest", inline: wanted.key ? "nearest" : "center" });
}

/** @param {TraceEvent | undefined} event */
const selectEvent = event => select({ key: event?.key, trade: event?.trade });

/** @param {KeyboardEvent} press */
function navigate(press) {
  const events = visibleEvents();
  const index = events.findIndex(event => event.key === selection.key);
  const last = events.length - 1;
  const targets = {
    ArrowLeft: index < 0 ? last : Math.max(0, index - 1),
    ArrowRight: Math.min(last, index + 1),
    Home: 0,
    End: last,
    Escape: -1,
  };
  const target = new Map(Object.entries(targets)).get(press.key);
  if (target === undefined || press.altKey || press.metaKey) return;
  press.preventDefault();
  selectEvent(events[target]);
}

const download = () => saveFile("synod-shiviz.log", new Blob([toShiViz(allEvents())], { type: "text/plain" }));

export function init() {
  for (const [family, label] of FAMILIES) {
    const box = html("input", { type: "checkbox", checked: !hiddenFamilies.has(family) });
    box.addEventListener("change", () => {
      if (!hiddenFamilies.delete(family)) hiddenFamilies.add(family);
      render();
    });
    byId("legend").append(html("label", { class: `toggle family-${family}` }, box, label));
  }
  byId("freeze").addEventListener("click", () => {
    frozen = frozen ? null : state.trace;
    render();
  });
  byId("clear").addEventListener("click", () => {
    [state.trace, frozen] = [[], null];
    select({});
  });
  byId("export").addEventListener("click", download);
  byId("canvas").addEventListener("keydown", navigate);
  onClick(byId("canvas"), "[data-key], svg", ({ key }) => selectEvent(allEvents().find(event => event.key === key)));
  onClick(byId("traced"), "button", ({ trade }) => select(trade === selection.trade ? {} : { trade }));
}

/** @param {TraceEvent[]} events @param {number[]} lanes */
function renderDiagram(events, lanes) {
  const canvas = byId("canvas");
  const [width, height] = [canvas.clientWidth, canvas.clientHeight];
  const settings = JSON.stringify([width, height, lanes, selection, [...hiddenFamilies]]);
  if (drawn.events === allEvents() && drawn.settings === settings) return;
  drawn = { events: allEvents(), settings };
  const { key, trade } = selection;
  const follows = !key && !trade && canvas.scrollWidth - canvas.scrollLeft - width < FOLLOW_WITHIN;
  /** @param {TraceEvent} event */
  const matches = event => (trade ? event.trade === trade : event.key === key);
  const isSelected = events.some(matches) && (key || trade) ? matches : null;
  show("canvas", draw({ events, lanes, isTraced: node => IN_LAB || node === state.home, isSelected, width, height }));
  if (follows) canvas.scrollLeft = canvas.scrollWidth;
}

/** @param {string} label @param {ClockEntry[]} clock @param {number[]} lanes @param {ClockEntry[]} missing */
function clockRow(label, clock, lanes, missing = []) {
  const cells = lanes.map(node => {
    const count = clock.find(entry => entry.token_id === node)?.sequence ?? 0;
    return html("td", { class: missing.some(entry => entry.token_id === node) && "warn" }, count);
  });
  return html("tr", {}, html("th", { scope: "row" }, label), ...cells);
}

/** @param {string} id @param {number[]} lanes */
function tradeDetails(id, lanes) {
  const events = allEvents().filter(event => event.trade === id);
  const trade = [...state.offers, ...state.trades].find(known => known.id === id);
  const messages = new Map(events.filter(event => event.id && event.clock).map(event => [event.id, event]));
  const holds = events.filter(event => event.event === "held");
  const reasons = holds.map(held => {
    const end = events.find(
      ({ event, node, kind }) => event === "delivered" && node === held.node && kind === held.kind,
    );
    const how = end ? `for ${duration((end.time_us - held.time_us) / 1000)}` : "and has not delivered it";
    return html(
      "p",
      { class: "note warn" },
      `Node ${held.node} held back ${held.kind} ${how}: ${whyHeld(held)} there.`,
    );
  });
  return [
    html(
      "div",
      {},
      html("p", {}, html("b", {}, `Trade ${id}. `), trade && tradeSentence(trade)),
      ...(reasons.length ? reasons : [html("p", { class: "hint" }, "No traced node held it back.")]),
    ),
    html(
      "table",
      { class: "clocks" },
      html("tr", {}, html("th", {}, "Vector clock"), ...lanes.map(node => html("th", { scope: "col" }, `n${node}`))),
      ...[...messages.values()].map(({ kind = "", clock = [] }) => clockRow(kind, clock, lanes)),
      ...holds.map(held => clockRow(`Node ${held.node} had`, held.delivered ?? [], lanes, held.waits_for)),
    ),
  ];
}

/** @param {number[]} lanes */
function renderSelection(lanes) {
  const event = allEvents().find(({ key }) => key === selection.key);
  if (selection.trade) return show("selection", ...tradeDetails(selection.trade, lanes), event && eventDetails(event));
  const hint =
    "Select an arrow, a mark or a trade. Time runs to the right, and a grey band is a pause. A dashed arrow with a cross has not arrived.";
  show("selection", event ? eventDetails(event) : html("p", { class: "hint" }, hint));
}

/** @param {TraceEvent} event */
function eventDetails(event) {
  const send = pair(allEvents()).get(event);
  const ms = event.time_us / 1000;
  const when = `${time(ms)}.${String(Math.floor(ms % 1000)).padStart(3, "0")}`;
  const transit = send && ` It was in transit for ${duration(ms - send.time_us / 1000)}.`;
  return html("p", { class: "wide" }, html("small", {}, `${when} `), `Node ${event.node} ${describe(event)}.`, transit);
}

function renderTrades() {
  /** @type {Map<string, Map<string, boolean>>} For each trade, whether each message that was held back still is. */
  const trades = new Map();
  for (const { trade, event, node, kind } of allEvents()) {
    if (!trade) continue;
    const [holds, message] = [trades.get(trade) ?? new Map(), `${node} ${kind}`];
    if (event === "held" || (event === "delivered" && holds.has(message))) holds.set(message, event === "held");
    trades.set(trade, holds);
  }
  const rows = [...trades]
    .slice(-ROWS_MAX)
    .toReversed()
    .map(([id, holds]) => {
      const attributes = { type: "button", "data-trade": id, "aria-pressed": String(id === selection.trade) };
      const [tone, label] = [...holds.values()].includes(true) ? ["warn", "held back"] : ["ok", "delivered late"];
      const pill = holds.size > 0 && html("span", { class: `pill ${tone}` }, label);
      return html("li", { "data-key": id }, html("button", attributes, `Trade ${id}`, pill));
    });
  show("traced", ...rows);
}

export function render() {
  const events = visibleEvents();
  const known = [
    ...state.members.map(member => member.token_id),
    ...events.flatMap(({ node, peer }) => [node, peer ?? node]),
  ];
  const lanes = [...new Set(known)].toSorted((a, b) => a - b);
  const names = lanes.map(id => {
    const member = state.members.find(({ token_id }) => token_id === id);
    const role = member ? roleOf(member) : { tone: "neutral", icon: "offline", label: "Left" };
    return html(
      "li",
      { class: role.tone },
      icon(role.icon),
      html("b", {}, `Node ${id}`),
      html("small", {}, role.label),
    );
  });
  show("lane-names", ...names);
  renderDiagram(events, lanes);
  const scope = IN_LAB
    ? "Kill the leader or make a trade to see messages."
    : `Node ${state.home}'s election and trade messages will appear here.`;
  show(
    "no-events",
    !events.length && (state.locked ? "Sign in to see messages." : `Recording. ${scope} Heartbeats are not shown.`),
  );
  show("freeze", frozen ? "Resume" : "Pause");
  byId("freeze").classList.toggle("primary", frozen !== null);
  byId("export").toggleAttribute("disabled", !allEvents().length);
  renderSelection(lanes);
  renderTrades();
  show("lines-source", state.home > 0 && `node ${state.home}`);
  byId("lines").dataset.empty =
    state.statuses.get(state.home)?.can_write === false ? "Sign in to see this." : "Nothing yet.";
  show(
    "lines",
    ...state.lines.map(line =>
      html("li", {}, html("small", {}, `${time(line.time)} `), line.text.replace(/^Node \d+: /, "")),
    ),
  );
}

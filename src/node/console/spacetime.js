// Draws the space-time diagram. A message takes a millisecond and a timeout takes a second, so the horizontal axis
// shows the order of events, and a labelled break stands for each long pause.

import { svg } from "./dom.js";
import { duration, time } from "./format.js";
import { describe, isSend, pair } from "./trace.js";

/** @import { Tone, TraceEvent } from "./types.js" */
/** @typedef {{ x: number, y: number }} Point */

/**
 * @typedef {object} Scene
 * @property {TraceEvent[]} events
 * @property {number[]} lanes Token ids, from top to bottom.
 * @property {(node: number) => boolean} isTraced Whether the console reads that node's trace.
 * @property {((event: TraceEvent) => boolean) | null} isSelected
 * @property {number} width The least width, in pixels like the other lengths.
 * @property {number} height
 */

const AXIS_HEIGHT = 22;
const STEP = 26;
const BREAK_WIDTH = 44;
const BREAK_AFTER_US = 150_000;
const CHARACTER_WIDTH = 6.6;
const ARROWHEAD = "M0 0-8 3.5v-7z";
/** A short arrow drops the first word of its label, which would make these two the same. */
const SHORT_LABELS = new Map(Object.entries({ TRADE_REQUEST: "OFFER", BALLOT_REQUEST: "BALLOT?" }));

/** The groups of the legend. */
export const FAMILIES = Object.entries({
  election: "ELECTION",
  ok: "OK",
  ballot: "Ballots",
  coordinator: "COORDINATOR",
  trade: "Trades",
  other: "Joins",
});

/** @param {string} kind */
export function familyOf(kind) {
  if (/^(TRADE|CAUSAL)_/.test(kind)) return "trade";
  if (/^(BALLOT|CERTIFICATE)/.test(kind)) return "ballot";
  if (/ELECTION|HAND_OVER/.test(kind)) return "election";
  return kind === "OK" || kind === "COORDINATOR" ? kind.toLowerCase() : "other";
}

/** @param {TraceEvent} record @returns {[string, Tone] | undefined} */
function markOf({ event, peer, term }) {
  /** @type {Record<string, [string, Tone]>} */
  const marks = {
    suspected: [`${peer} SUSPECTED`, "warn"],
    failed: [`${peer} FAILED`, "bad"],
    alive: [`${peer} ALIVE`, "ok"],
    elect: ["elect()", "rejected"],
    elected: ["mined", "rejected"],
    elect_failed: ["elect failed", "bad"],
    leader: [`LEADER, term ${term}`, "ok"],
    held: ["HELD BACK", "warn"],
    delivered: ["DELIVERED", "ok"],
    missed: ["gap", "neutral"],
  };
  return marks[event];
}

/** @param {string} label */
const markWidth = label => label.length * CHARACTER_WIDTH + 14;

/** Gives each event a position, so that nothing overlaps on a lane. @param {Scene} scene */
function layOut({ events, lanes, height, isTraced }) {
  // An arrow whose other end is not traced needs room for that end too.
  const step = lanes.every(isTraced) ? STEP : 2.5 * STEP;
  const laneHeight = (height - AXIS_HEIGHT) / lanes.length;
  /** @param {number} node */
  const laneY = node => Math.round(AXIS_HEIGHT + (lanes.indexOf(node) + 0.5) * laneHeight);
  /** @type {Map<TraceEvent, Point>} */
  const points = new Map();
  /** @type {Map<number, number>} */
  const occupied = new Map();
  const breaks = [];
  let [x, previous] = [STEP, events[0]?.time_us];
  for (const event of events) {
    if (event.time_us - previous > BREAK_AFTER_US) {
      const start = Math.max(x + step / 2, ...occupied.values());
      breaks.push({ x: start + BREAK_WIDTH / 2, ms: (event.time_us - previous) / 1000 });
      x = start + BREAK_WIDTH - step / 2;
      for (const node of lanes) occupied.set(node, start + BREAK_WIDTH);
    }
    const mark = markOf(event);
    const half = mark ? markWidth(mark[0]) / 2 + 2 : 6;
    x = Math.round(Math.max(x + step, (occupied.get(event.node) ?? 4) + half));
    occupied.set(event.node, x + half);
    points.set(event, { x, y: laneY(event.node) });
    previous = event.time_us;
  }
  return { points, breaks, laneY, laneHeight, end: Math.max(x + 2 * STEP, ...occupied.values()) + STEP };
}

/** @param {Point} from @param {Point} to @param {string} label @param {"arrow" | "unseen" | "lost"} style */
function arrow(from, to, label, style) {
  const length = Math.hypot(to.x - from.x, to.y - from.y) - 4;
  const angle = (Math.atan2(to.y - from.y, to.x - from.x) * 180) / Math.PI;
  const short = SHORT_LABELS.get(label) ?? label.replace(/^[A-Z]+_/, "");
  const text = [label, short].find(words => words.length * 5.8 + 14 < length);
  return svg(
    "g",
    { class: style, transform: `translate(${from.x} ${from.y}) rotate(${angle.toFixed(1)})` },
    svg("path", { class: "target", d: `M0 0H${length.toFixed(0)}` }),
    svg("path", { class: "shaft", d: `M0 0H${(length - 4).toFixed(0)}` }),
    svg("path", {
      class: "head",
      d: style === "lost" ? "m-7-3.5 7 7m0-7-7 7" : ARROWHEAD,
      transform: `translate(${length.toFixed(0)})`,
    }),
    text && svg("text", { x: Math.round(Math.max(length * 0.3, text.length * 2.9 + 8)), y: -4 }, text),
  );
}

/** @param {Scene} scene */
export function draw(scene) {
  const { events, lanes, isTraced, isSelected, height } = scene;
  const { points, breaks, laneY, laneHeight, end } = layOut(scene);
  const width = Math.max(scene.width, end);
  const pairs = pair(events);
  const arrived = new Set([...pairs].map(([receive, send]) => `${send.key} ${receive.node}`));
  const labelled = new Set();

  /** @param {TraceEvent} event @param {Point} point */
  function message(event, point) {
    const { kind = "", peer, node } = event;
    const dot = svg("circle", { cx: point.x, cy: point.y, r: isSend(event) ? 4.5 : 2.5 });
    if (!isSend(event)) {
      const send = pairs.get(event);
      const from = (send && points.get(send)) ?? { x: point.x - STEP, y: laneY(peer ?? node) };
      // One label is enough for all the arrows of a broadcast.
      const label = send && labelled.has(send) ? "" : kind;
      labelled.add(send);
      return [arrow(from, point, label, send ? "arrow" : "unseen"), dot];
    }
    const targets = lanes.filter(lane => (peer === undefined ? lane !== node : lane === peer));
    const missing = targets.filter(target => !arrived.has(`${event.key} ${target}`));
    const arrows = missing.map((target, index) => {
      const label = index === 0 && missing.length === targets.length ? kind : "";
      if (!isTraced(target)) return arrow(point, { x: point.x + STEP, y: laneY(target) }, label, "unseen");
      const y = laneY(target) - Math.sign(laneY(target) - point.y) * laneHeight * 0.2;
      return arrow(point, { x: point.x + STEP * 0.8, y }, label, "lost");
    });
    return [...arrows, dot];
  }

  const shapes = [...points].map(([event, point]) => {
    const [label, tone] = markOf(event) ?? [];
    const emphasis = isSelected ? (isSelected(event) ? " selected" : " dimmed") : "";
    const box = label && {
      x: point.x - markWidth(label) / 2,
      y: point.y - 10,
      width: markWidth(label),
      height: 20,
      rx: 10,
    };
    return svg(
      "g",
      {
        class: (box ? `mark ${tone}` : `message family-${familyOf(event.kind ?? "")}`) + emphasis,
        "data-key": event.key,
        "data-event": event.event,
        "data-node": event.node,
        "data-kind": event.kind,
        "data-count": event.count,
      },
      svg("title", {}, `Node ${event.node} ${describe(event)}`),
      ...(box ? [svg("rect", box), svg("text", { x: point.x, y: point.y + 3.5 }, label)] : message(event, point)),
    );
  });
  const pauses = breaks.map(({ x, ms }) =>
    svg(
      "g",
      { class: "pause" },
      svg("rect", { x: x - 7, y: AXIS_HEIGHT, width: 14, height }),
      svg("text", { x, y: 15 }, `+${duration(ms)}`),
    ),
  );
  const start =
    events.length > 0 &&
    !(breaks[0]?.x < 90) &&
    svg("text", { class: "start", x: 8, y: 15 }, time(events[0].time_us / 1000));
  return svg(
    "svg",
    { width, height, "aria-hidden": "true" },
    svg("g", {}, start, ...pauses),
    svg(
      "g",
      {},
      ...lanes.map(node => svg("line", { class: "lane", x1: 0, x2: width, y1: laneY(node), y2: laneY(node) })),
    ),
    svg("g", {}, ...shapes.filter(shape => shape.classList.contains("message"))),
    svg("g", {}, ...shapes.filter(shape => shape.classList.contains("mark"))),
  );
}

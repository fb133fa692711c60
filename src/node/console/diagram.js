// The cluster diagram: one card for each member, joined by lines that show who can reach whom.

import { html, icon, svg } from "./dom.js";
import { duration, number, plural } from "./format.js";
import { isRejected, isStalled, liars, trustOf } from "./health.js";
import { state } from "./state.js";

/** @import { Member, Tone } from "./types.js" */
/** @typedef {{ label: string, tone: Tone, icon: string, up: boolean }} Role */
/** @typedef {{ member: Member, id: number, role: Role, x: number, y: number }} Place */

/** More members are shown as a grid, without lines. */
const RING_MAX = 9;
/** More members get smaller cards, and only the leader's lines. */
const MESH_MAX = 4;

/** @param {string} label @param {Tone} tone @param {string} shape @param {boolean} up @returns {Role} */
const role = (label, tone, shape, up) => ({ label, tone, icon: shape, up });

/** Uses the member's own status if the console has it, and otherwise the observer's view. @param {Member} member */
export function roleOf(member) {
  const id = member.token_id;
  const process = state.lab?.nodes.find(node => node.id === id)?.state;
  const own = state.statuses.get(id);
  if (state.unreachableSince) return role(own ? "Unreachable" : "Unknown", "neutral", "offline", false);
  if (process === "stopped") return role("Stopped", "bad", "stop", false);
  if (process === "paused") return role("Paused", "warn", "pause", false);
  if (isRejected(member)) return role("Rejected", "rejected", "shield", false);
  if (liars(state.status).some(liar => liar.token_id === id)) return role("Caught lying", "rejected", "shield", true);
  if (own?.phase === "waiting_for_majority") return role("No quorum", "bad", "warning", true);
  if (own?.phase === "read_only") return role("Read-only", "bad", "warning", true);
  if (member.state === "FAILED") return role("Failed", "bad", "stop", false);
  if (member.state === "SUSPECTED") return role("Suspected", "warn", "warning", false);
  if (member.left) return role("Left", "neutral", "offline", false);
  if (member.state === "UNKNOWN") return role("Not seen yet", "neutral", "wait", false);
  if (member.muted) return role("Catching up", "info", "wait", true);
  if (isStalled(state, id)) return role("Stalled", "warn", "warning", true);
  if (!member.seated) return role("No vote yet", "info", "wait", true);
  if (state.status?.leader_token === id) return role("Leader", "ok", "leader", true);
  return state.status?.leader_token === null
    ? role("No leader", "info", "vote", true)
    : role("Follower", "ok", "follower", true);
}

/** The last applied index, if it is known. @param {Member} member */
const appliedBy = member =>
  state.statuses.get(member.token_id)?.log.applied ??
  (["SELF", "ALIVE"].includes(member.state) ? member.applied : null);

/**
 * @param {Place} place @param {number} newest The highest applied index of any member.
 * @param {boolean} small Whether both facts and their labels must fit on one line.
 */
function card({ member, id, role: { label, tone, icon: shape, up }, x, y }, newest, small) {
  const applied = appliedBy(member);
  const lag = applied === null ? null : newest - applied;
  const heard = member.last_heard_ms === null ? "never" : duration(member.last_heard_ms) + (small ? "" : " ago");
  const own = state.statuses.get(id);
  const counter = state.lab && own && !own.muted && own.counter_value;
  const trust = trustOf(member.evidence);
  /** @param {string} name @param {string} value */
  const fact = (name, value) => html("div", {}, html("dt", {}, name), html("dd", {}, value));
  return html(
    "li",
    { class: `node ${tone}${up ? "" : " down"}`, "data-key": id, "data-role": label, style: `--x: ${x}; --y: ${y}` },
    html("header", {}, icon(shape), html("b", {}, `Node ${id}`), html("span", {}, label)),
    html(
      "dl",
      {},
      fact("Lag", lag === null ? (small ? "?" : "unknown") : small ? number(lag) : plural(lag, "entry", "entries")),
      fact("Heartbeat", member.state === "SELF" ? "–" : heard),
    ),
    html(
      "p",
      { class: "identity" },
      html("span", {}, `Token ${id}, wallet`),
      html("code", { title: member.wallet_address }, member.wallet_address),
    ),
    html(
      "footer",
      {},
      html("a", { class: "badge", "data-trust": trust, href: "#attestation" }, trust),
      typeof counter === "number" && html("span", {}, `counter ${number(counter)}`),
    ),
  );
}

/** @param {Place} a @param {Place} b */
function link(a, b) {
  const cut = state.lab?.partition?.some(side => side.includes(a.id) !== side.includes(b.id));
  const leads = a.role.label === "Leader" || b.role.label === "Leader";
  const kind = cut ? "cut" : !a.role.up || !b.role.up ? "broken" : leads ? "replicating" : "idle";
  // The dots move away from the leader.
  const [from, to] = b.role.label === "Leader" ? [b, a] : [a, b];
  /** @param {number} share */
  const percent = share => `${share * 100}%`;
  const ends = { x1: percent(from.x), y1: percent(from.y), x2: percent(to.x), y2: percent(to.y) };
  const dots = kind === "replicating" && svg("line", { class: "dots", ...ends });
  const middle = { x: percent((a.x + b.x) / 2), y: percent((a.y + b.y) / 2) };
  const cross = cut && svg("svg", middle, svg("circle", { r: 11 }), svg("path", { d: "m-4-4 8 8m0-8-8 8" }));
  return svg("g", { class: `link ${kind}` }, svg("line", ends), dots, cross);
}

/** Positions on a ring, stretched to fill the unit square. @param {number} count */
function ring(count) {
  const start = count === 2 ? -Math.PI / 2 : count === 4 ? -Math.PI / 4 : 0;
  const angles = Array.from({ length: count }, (_, index) => start + (2 * Math.PI * index) / count);
  /** @param {number[]} values */
  const stretch = values => {
    const [low, high] = [Math.min(...values), Math.max(...values)];
    return values.map(value => (high - low < 0.01 ? 0.5 : Number(((value - low) / (high - low)).toFixed(3))));
  };
  const [xs, ys] = [stretch(angles.map(Math.sin)), stretch(angles.map(angle => -Math.cos(angle)))];
  return xs.map((x, index) => ({ x, y: ys[index] }));
}

export function diagram() {
  const { members } = state;
  const positions = ring(members.length);
  const places = members.map((member, index) => ({
    member,
    id: member.token_id,
    role: roleOf(member),
    ...positions[index],
  }));
  const newest = Math.max(0, ...members.map(member => appliedBy(member) ?? 0));
  const hub = state.status?.leader_token ?? state.status?.token_id;
  const layout = members.length > RING_MAX ? "grid" : members.length > MESH_MAX ? "ring" : "mesh";
  const links = places.flatMap((a, index) =>
    places
      .slice(index + 1)
      .filter(b => layout === "mesh" || (layout === "ring" && (a.id === hub || b.id === hub)))
      .map(b => link(a, b)),
  );
  return html(
    "div",
    { class: `layout-${layout}` },
    svg("svg", { class: "links", "aria-hidden": "true" }, ...links),
    html("ul", {}, ...places.map(place => card(place, newest, layout === "ring"))),
  );
}

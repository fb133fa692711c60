// Keeps the state current. Three loops poll the cluster, the ledger and the trace. The event stream of the home node
// wakes them, so a change shows at once.

import { ApiError, IN_LAB, IS_RELAYED, at, forEachLimited, get, hasApiToken, ignoreFailure, repeat } from "./api.js";
import { EventStream } from "./events.js";
import { memberProblem } from "./health.js";
import { stalledMembers } from "./progress.js";
import { CHART_WINDOW_MS, ROWS_MAX, TRACE_EVENTS_MAX, changed, prepend, state } from "./state.js";

/** @import { Member, Sample, Status, Tone, Trade, TraceRecord } from "./types.js" */

const POLL_MS = 1000;
/** Well within the lease that keeps a node recording. */
const TRACE_POLL_MS = 500;
const SAMPLE_MS = 950;
const READABLE_PHASES = new Set(["serving", "read_only", "waiting_for_majority"]);

const stream = new EventStream();
/** @type {(() => void)[]} */
let wakers = [];

/** Polls now instead of at the next interval. */
export const refresh = () => wakers.forEach(wake => wake());

/** Call after the token has changed. */
export function reconnect() {
  state.locked = false;
  stream.close();
  refresh();
}

/** Makes the page act as another node. @param {number} home */
export function actAs(home) {
  const ledgerData = { balances: null, offers: [], trades: [], increments: [], isHistoryCut: false };
  Object.assign(state, { home, lines: [], ...ledgerData });
  ledger.node = 0;
  reconnect();
  changed();
}

/** Reloading forgets the token, and everything that was read with it. */
export const signOut = () => location.reload();

export function startPolling() {
  wakers = [
    repeat(POLL_MS, () => pollCluster().finally(changed)),
    repeat(POLL_MS, () => pollLedger().catch(noteLock).finally(changed)),
    repeat(TRACE_POLL_MS, pollTraces),
    repeat(POLL_MS, followEvents),
  ];
  // A stream holds one of the browser's six connections to the server, which all tabs share.
  document.addEventListener("visibilitychange", () => (document.hidden ? stream.close() : refresh()));
}

/** @param {unknown} error */
function noteLock(error) {
  if (error instanceof ApiError && [401, 403].includes(error.status) && !hasApiToken()) state.locked = true;
  ignoreFailure(error);
}

async function pollCluster() {
  const sendsToken = hasApiToken();
  try {
    const statuses = await fetchStatuses();
    // The first node that responds stays the page's node, whichever responds later.
    state.home ||= [...statuses.keys()][0];
    const [home, isFirst] = [state.home, !state.statuses.size && statuses.size > 0];
    const leaders = [...statuses.values()].filter(status => status.takes_writes);
    const observer = leaders.toSorted((a, b) => b.term - a.term)[0] ?? statuses.get(home) ?? [...statuses.values()][0];
    if (observer) {
      const { members } = await get(at(observer.token_id, "/members"));
      // The fault that explains a problem may have been injected during this poll.
      if (IN_LAB && members.some(memberProblem)) await fetchLab();
      observe(observer, members);
      state.stalled = stalledMembers(observer, members, statuses);
    }
    Object.assign(state, { statuses, unreachableSince: null });
    if (isFirst) refresh();
    if (sendsToken && statuses.get(home)?.can_write === false) signOut();
  } catch (error) {
    // Any failure leaves the data stale. Under `synod up`, though, the next poll replaces a node that has just stopped.
    const replaceable = IN_LAB && error instanceof ApiError && [502, 504].includes(error.status);
    if (!replaceable) state.unreachableSince ??= Date.now();
    throw error;
  }
}

/** Also lists the nodes that have been stopped or paused, because no other node may be left to notice. */
async function fetchLab() {
  const before = state.lab?.nodes;
  state.lab = await get("/lab");
  for (const { id, state: process } of state.lab?.nodes ?? []) {
    if (process === "running" || process === before?.find(node => node.id === id)?.state) continue;
    problems.set(id, { text: process, witness: 0, certain: true });
    listFailure(process === "stopped" ? "bad" : "warn", `Node ${id} is ${process}`);
  }
}

async function fetchStatuses() {
  /** @type {Map<number, Status>} */
  const statuses = new Map();
  /** @param {Status} status */
  const add = status => statuses.set(status.token_id, status);
  if (!IN_LAB) {
    const own = IS_RELAYED && state.home > 0 && (await get(at(state.home, "/status")).catch(ignoreFailure));
    // While the page's node is down, `synod console` finds another that can report on the cluster.
    return add(own || (await get("/status")));
  }
  await fetchLab();
  const running = state.lab?.nodes.filter(node => node.state === "running") ?? [];
  await forEachLimited(running, ({ id }) => get(at(id, "/status")).then(add, ignoreFailure));
  return statuses;
}

/**
 * The problem last listed for each member, and the node that saw it. It is `certain` if `synod up` confirmed a fault.
 * @type {Map<number, { text: string, witness: number, certain: boolean }>}
 */
const problems = new Map();

/** @param {Tone} tone @param {string} text */
function listFailure(tone, text) {
  state.failures = prepend(state.failures, [{ time: Date.now(), tone, text }]);
}

/** True if `synod up` has stopped or paused the node, or cut it off from the largest side. @param {number} id */
function hasFault(id) {
  const largest = state.lab?.partition?.toSorted((a, b) => b.length - a.length)[0];
  const halted = state.lab?.nodes.some(node => node.id === id && node.state !== "running");
  return halted === true || largest?.includes(id) === false;
}

/**
 * Lists a change in a member's health. Under `synod up` the observer changes, and two observers can disagree without
 * anything having happened to the member.
 * @param {Status} observer @param {Member} member
 */
function noteHealth({ token_id: witness, takes_writes: leads }, member) {
  const [id, problem] = [member.token_id, memberProblem(member)];
  const [last, faulty] = [problems.get(id), hasFault(id)];
  // To a node that is cut off, the healthy side looks dead.
  if (hasFault(witness) && !faulty) return;
  if (problem) {
    // A new observer may still suspect a member that the last one has given up on.
    if (problem.tone === "warn" && last?.witness && last.witness !== witness) return;
    if (problem.text !== last?.text) {
      listFailure(problem.tone, `Node ${id} ${problem.text}${IN_LAB ? ` (seen by node ${witness})` : ""}`);
    }
    problems.set(id, { text: problem.text, witness, certain: faulty || last?.certain === true });
    return;
  }
  // A node is no witness of its own recovery: a member that is cut off still sees itself as up.
  if (!last || faulty || member.state === "UNKNOWN" || (member.state === "SELF" && !leads)) return;
  if (last.certain || last.witness === witness) listFailure("ok", `Node ${id} is back`);
  problems.delete(id);
}

/** The first log that the page has seen. A node that is starting reports none. @type {string | null} */
let logId = null;

/** @param {Status} status @param {Member[]} members */
function observe(status, members) {
  const { log_id: current } = status.log;
  logId ??= current;
  // Another cluster has taken over this address.
  if (current && current !== logId) location.reload();
  for (const id of problems.keys()) if (!members.some(member => member.token_id === id)) problems.delete(id);
  for (const member of members) noteHealth(status, member);
  const addresses = new Map(members.map(({ token_id: id, http }) => [id, http ?? state.addresses.get(id) ?? ""]));
  Object.assign(state, { status, members, addresses });
  const { count, total_us } = status.commit_latency;
  const delta = commits.advance(status.token_id, [count, total_us]);
  if (delta?.values[0]) state.latencies = addSample(state.latencies, delta.values[1] / delta.values[0] / 1000);
  // A node that is catching up applies old writes, so its totals count as those of no node.
  const isCurrent = status.usage && !status.muted;
  const written = writes.advance(isCurrent ? status.token_id : 0, [status.usage?.writes ?? 0]);
  if (isCurrent && written) state.writeRates = addSample(state.writeRates, (written.values[0] * 1000) / written.ms);
}

/** Turns running totals into differences between samples. */
class Totals {
  #last = { node: 0, time: 0, values: [0] };

  /**
   * Returns null if it is too early, or the totals are of another node or process.
   * @param {number} node @param {number[]} totals
   */
  advance(node, totals) {
    const [last, time] = [this.#last, performance.now()];
    if (node === last.node && time - last.time < SAMPLE_MS) return null;
    this.#last = { node, time, values: totals };
    const values = totals.map((total, index) => total - last.values[index]);
    return node === last.node && values.every(value => value >= 0) ? { values, ms: time - last.time } : null;
  }
}

const [commits, writes] = [new Totals(), new Totals()];

/** @param {Sample[]} samples @param {number} value */
function addSample(samples, value) {
  const time = Date.now();
  return [...samples.filter(sample => time - sample.time < CHART_WINDOW_MS), { time, value }];
}

/** How many trades and increments have been read, and from which node. */
const ledger = { node: 0, trades: 0, increments: 0 };

/**
 * Reads the items from position `from`, or only the newest if there are too many.
 * @param {string} url @param {number} from @param {string} total
 */
async function newest(url, from, total) {
  /** @param {number} start */
  const page = start => get(`${url}?consistency=local&from=${start}&limit=${ROWS_MAX}`);
  const first = await page(from);
  return first.next === null ? first : page(first[total] - ROWS_MAX);
}

async function pollLedger() {
  const node = state.home;
  const status = state.statuses.get(node);
  if (state.locked || state.unreachableSince || !status || status.muted || !READABLE_PHASES.has(status.phase)) return;
  const resumes = ledger.node === node;
  const balances = await get(at(node, "/balances?consistency=local"));
  const trades = await newest(at(node, "/trades"), resumes ? ledger.trades : 0, "total_trades");
  const log = await newest(at(node, "/log"), resumes ? ledger.increments : 0, "total_operations");
  if (resumes && (trades.total_trades < ledger.trades || log.total_operations < ledger.increments)) {
    // The node restarted and is replaying its log. Resuming from here would list writes twice.
    ledger.node = 0;
    return;
  }
  const offers = IN_LAB ? await withAnswerers(trades.open, node) : trades.open;
  if (node !== state.home) return;
  Object.assign(state, {
    balances,
    isHistoryCut: Math.max(trades.total_trades, log.total_operations) > ROWS_MAX,
    offers: offers.slice(0, ROWS_MAX),
    trades: prepend(resumes ? state.trades : [], trades.trades),
    increments: prepend(resumes ? state.increments : [], log.operations),
  });
  Object.assign(ledger, {
    node,
    trades: trades.next ?? trades.total_trades,
    increments: log.next ?? log.total_operations,
  });
}

/**
 * Under `synod up` the user answers for every node, so ask each counterparty what it waits for.
 * @param {Trade[]} offers @param {number} home
 */
async function withAnswerers(offers, home) {
  const asking = new Set();
  for (const node of new Set(offers.map(offer => offer.with))) {
    if (node === home || !state.statuses.has(node)) continue;
    const page = await get(at(node, "/trades?consistency=local&limit=1")).catch(ignoreFailure);
    for (const offer of page?.open ?? []) if (offer.asks_you) asking.add(offer.id);
  }
  return offers.map(offer => ({ ...offer, asks_you: offer.asks_you || asking.has(offer.id) }));
}

/** The `after` of the next request to each node. @type {Map<number, number>} */
const cursors = new Map();

async function pollTraces() {
  // A console in a background tab does not keep a production node recording.
  if (state.locked || state.unreachableSince || (document.hidden && !IN_LAB)) return;
  const added = /** @type {typeof state.trace} */ ([]);
  await forEachLimited([...state.statuses.keys()], async node => {
    const after = cursors.get(node);
    const page = await get(at(node, after ? `/trace?after=${after}` : "/trace")).catch(noteLock);
    if (!page) return;
    cursors.set(node, page.next);
    /** @type {TraceRecord[]} */
    const records = page.records;
    if (page.missed) records.unshift({ event: "missed", time_us: (records[0]?.time_us ?? page.next) - 0.5 });
    added.push(...records.map(record => ({ ...record, node, key: `${node}@${record.time_us}` })));
  });
  if (!added.length) return;
  state.trace = [...state.trace, ...added].toSorted((a, b) => a.time_us - b.time_us).slice(-TRACE_EVENTS_MAX);
  changed();
}

async function followEvents() {
  if (state.locked || state.unreachableSince || document.hidden || !state.statuses.has(state.home)) return;
  await stream.follow(at(state.home, "/events"), (name, data) => {
    if (name === "line") state.lines = prepend(state.lines, [{ time: Date.now(), text: JSON.parse(data).text }]);
    refresh();
  });
}

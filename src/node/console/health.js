// Sums up the cluster in one sentence, and the members' attestation in one word. These functions have no side effects.

import { HAS_CHOICE } from "./api.js";
import { capital, nodeList, plural, shortHex, time } from "./format.js";

/** @import { Evidence, Member, Status, Tone } from "./types.js" */
/** @typedef {typeof import("./state.js").state} State */
/** @typedef {{ name: string, tone: Tone, icon: string, sentence: string, detail: string }} Health */

/** @type {Record<string, [Tone, string]>} */
const LOOKS = {
  healthy: ["ok", "check"],
  degraded: ["warn", "warning"],
  unreplicated: ["info", "warning"],
  electing: ["info", "vote"],
  starting: ["info", "wait"],
  rejected: ["rejected", "shield"],
  unavailable: ["bad", "stop"],
  unreachable: ["neutral", "offline"],
};

/** @param {string} name @param {string} sentence @param {string} detail @returns {Health} */
const health = (name, sentence, detail) => ({ name, tone: LOOKS[name][0], icon: LOOKS[name][1], sentence, detail });

/** @param {Member} member */
export const isRejected = member => member.evidence.standing === "refused";

/** @param {Member} member */
export const isSilent = member => member.state !== "SELF" && member.state !== "ALIVE";

/** @param {Member} member @returns {{ tone: Tone, text: string } | undefined} */
export function memberProblem(member) {
  if (isRejected(member)) return { tone: "rejected", text: "failed attestation" };
  if (member.state === "FAILED") return { tone: "bad", text: "FAILED: its heartbeats stopped" };
  if (member.state === "SUSPECTED") return { tone: "warn", text: "SUSPECTED: its heartbeat is late" };
  return undefined;
}

/** The members that are proved to have signed two histories. @param {Status | null | undefined} status */
export const liars = status => (status?.signing?.distrusted ?? []).filter(member => member.reason === "contradiction");

/** The node's own list of what needs attention, as sentences. @param {Status} status */
export const warnings = status =>
  (status.conditions ?? []).map(({ cause, action }) => `${capital(cause).replace(/\.$/, "")}. ${action}`);

/** A delay of this length from or to the leader keeps a node from replicating. */
const STALLING_DELAY_MS = 1000;

/** Whether a member responds, but does not follow the leader's log. @param {State} state @param {number} id */
export function isStalled({ stalled, lab, status, statuses }, id) {
  const leader = status?.leader_token;
  /** @param {{ from: number, to: number, delay_ms: number }} held */
  const stalls = ({ from, to, delay_ms: ms }) =>
    ms >= STALLING_DELAY_MS && ((from === leader && to === id) || (from === id && to === leader));
  const own = statuses.get(id);
  return stalled.includes(id) || lab?.held.some(stalls) === true || (own?.muted === false && own.phase !== "serving");
}

/** Why the node that the page acts as may show old data, or an empty text. @param {State} state */
export function homeProblem(state) {
  const { home, lab, statuses, unreachableSince } = state;
  const [own, process] = [statuses.get(home), lab?.nodes.find(node => node.id === home)?.state];
  if (unreachableSince) return "is unreachable";
  if (process && process !== "running") return `is ${process}`;
  if (!own) return lab || statuses.size ? "does not respond" : "";
  if (own.phase === "waiting_for_majority") return "has no quorum";
  if (own.phase !== "serving" || own.muted) return "is not serving";
  return isStalled(state, home) ? "is stalled" : "";
}

/** @param {State} state @returns {Health} */
export function assess(state) {
  const cluster = assessCluster(state);
  const problem = homeProblem(state);
  const isSeenByAnother = state.lab ? state.status?.takes_writes : !state.statuses.has(state.home);
  if (!problem || !isSeenByAnother || !state.statuses.size || state.unreachableSince) return cluster;
  const remedy = HAS_CHOICE ? "Choose another node at the top." : "Reload the page to act as the node that responds.";
  const own = `You act as node ${state.home}, which ${problem}, so your writes may fail. ${remedy}`;
  const detail = `${cluster.detail.replace("Writes commit", "Writes commit at the others")} ${own}`;
  return cluster.name === "healthy" ? health("degraded", `Node ${state.home} ${problem}.`, own) : { ...cluster, detail };
}

/** @param {State} state @returns {Health} */
function assessCluster(state) {
  const { status, lab, unreachableSince, statuses } = state;
  if (unreachableSince) {
    const who = lab ? "synod up" : status ? `Node ${status.token_id}` : "This node";
    const detail = "The data below is out of date. The console reconnects by itself.";
    return health("unreachable", `${who} has been unreachable since ${time(unreachableSince)}.`, detail);
  }
  if (lab && !statuses.size)
    return health("unavailable", "No node is running.", "Start or resume a majority of the nodes.");
  if (!status) return health("starting", "Connecting…", "");
  const [node, summary] = [`node ${status.token_id}`, shortHex(capital(status.summary))];
  const remedy = status.missing[0]?.remedy ?? "";
  const detail = status.summary.includes(remedy) ? summary : `${summary} ${remedy}`;
  if (status.rejected_by.length && status.phase !== "serving") {
    const by = nodeList(status.rejected_by.map(rejection => rejection.token_id));
    return health(
      "rejected",
      `${capital(node)} is rejected by ${by}.`,
      "The Attestation view shows the check that failed.",
    );
  }
  switch (status.phase) {
    case "serving":
      return assessServing(state, status);
    case "waiting_for_majority":
      return health(
        "unavailable",
        `No quorum: ${lab ? "no node can" : `${node} cannot`} commit writes.`,
        detail.replace(/^No quorum: /, ""),
      );
    case "read_only":
      return health("unavailable", `Writes are stalled at ${node}.`, detail);
    case "fenced":
      return health("unavailable", `${capital(node)} is no longer a member.`, detail);
    default:
      return health("starting", `${capital(node)} is not serving yet.`, detail);
  }
}

/** @param {State} state @param {Status} status @returns {Health} */
function assessServing(state, status) {
  const { members, lab } = state;
  /** @param {(member: Member) => boolean} test */
  const those = test => members.filter(test).map(member => member.token_id);
  /** @param {number[]} ids */
  const are = ids => `${capital(nodeList(ids))} ${ids.length === 1 ? "is" : "are"}`;
  const rejected = those(isRejected);
  /** @param {Member} member */
  const isDown = member => isSilent(member) || lab?.nodes.some(it => it.id === member.token_id && it.state !== "running") === true;
  const silent = those(member => isDown(member) && !isRejected(member));
  const stalled = those(member => !isDown(member) && !isRejected(member) && isStalled(state, member.token_id));
  const recovering = those(member => member.muted && !isRejected(member));
  const leader = status.leader_token;
  const [liar] = liars(status);
  if (leader === null || silent.includes(leader) || leader === liar?.token_id) {
    return health("electing", "The cluster is electing a leader.", "Writes wait until the election ends.");
  }
  const up = members.length - silent.length - rejected.length - stalled.length;
  const voting = those(member => !isDown(member) && !isRejected(member) && !member.muted && member.seated);
  const spare = voting.filter(id => !stalled.includes(id)).length - status.required_votes;
  const margin =
    spare > 0
      ? `Writes commit. The cluster can tolerate the loss of ${plural(spare, "node")}.`
      : up < status.required_votes
        ? "Too few members respond for a quorum, so writes may have stopped."
        : `Writes commit, but losing ${members.length === 1 ? "this" : "one more"} node would stop them.`;
  const rest = `${up} of ${members.length} members ${up === 1 ? "is" : "are"} up, and node ${leader} leads.`;
  if (liar) return health("rejected", `Node ${liar.token_id} was caught lying; ${rest}`, liar.detail);
  if (rejected.length) {
    return health(
      "rejected",
      `${are(rejected)} rejected; ${rest}`,
      `The Attestation view shows the check that failed. ${margin}`,
    );
  }
  if (silent.length) {
    const lost = status.conditions?.find(condition => condition.code === "voter_lost");
    if (lost) return health("degraded", `${are(silent)} not responding; ${rest}`, `${lost.cause}. ${lost.action}`);
    const running = silent.every(id => lab?.nodes.some(node => node.id === id && node.state === "running"));
    const how = running && lab?.partition ? "cut off" : "not responding";
    return health("degraded", `${are(silent)} ${how}; ${rest}`, `${margin} A node that returns catches up by itself.`);
  }
  if (stalled.length) {
    const isCutOff = stalled.every(id => lab?.partition?.some(side => side.includes(id) && !side.includes(leader)));
    return health("degraded", `${are(stalled)} ${isCutOff ? "cut off" : "stalled"}; ${rest}`, margin);
  }
  if (recovering.length) return health("starting", `${are(recovering)} catching up; ${rest}`, margin);
  const all = `${members.length === 1 ? "The only member is" : `All ${members.length} members are`} up, and node ${leader} leads`;
  const [warning] = warnings(status);
  const code = status.conditions?.[0]?.code ?? "";
  if (code === "volume_not_served") {
    return { ...health("degraded", `${all}, but an application is not served.`, warning), tone: "bad" };
  }
  const who = code.startsWith("volume_") ? "an application" : `node ${status.token_id}`;
  if (warning) return health("degraded", `${all}, but ${who} needs attention.`, warning);
  return health(spare > 0 ? "healthy" : "unreplicated", `${all}.`, margin);
}

/** Only the exact title VERIFIED counts as verified. @param {Evidence} evidence */
export function trustOf({ standing, verdict }) {
  if (standing === "unattested") return "UNATTESTED";
  if (standing === "refused") return "REFUSED";
  const word = /^(VERIFIED$|SIMULATED|UNATTESTED|REFUSED)/.exec(verdict.split(":")[0])?.[0];
  return word && standing !== "pending" ? word : "PENDING";
}

/** The weakest verdict among the members that take part, and what it means. @param {State} state */
export function clusterTrust({ members, unreachableSince }) {
  const words = members.filter(member => !isRejected(member)).map(member => trustOf(member.evidence));
  if (words.includes("UNATTESTED"))
    return ["UNATTESTED", "Nothing proves what these nodes run. Keys, quotes and credits prove nothing."];
  if (words.includes("SIMULATED"))
    return ["SIMULATED", "No confidential hardware. Keys, quotes and credits prove nothing."];
  if (unreachableSince) return ["NOT VERIFIED", "The node is unreachable, so its verdicts may be out of date."];
  if (words.length && words.every(word => word === "VERIFIED")) {
    return ["VERIFIED", "By this node's checks, every admitted member runs allowed code on genuine hardware."];
  }
  return ["NOT VERIFIED", "Some evidence has not been verified yet."];
}

// The Attestation view: each member's checks, grouped into the five links of its chain of trust.

import { at, get, ignoreFailure } from "./api.js";
import { byId, field, html, icon, show } from "./dom.js";
import { capital, plural, shortHex } from "./format.js";
import { isRejected, trustOf } from "./health.js";
import { changed, state } from "./state.js";

/** @import { Check, Member, Tone } from "./types.js" */

/** Each link, and what it shows if its checks pass. */
const LINKS = Object.entries({
  Hardware: "A genuine TDX platform signed the quote",
  Image: "It booted an allowed OS image",
  Application: "It runs an allowed compose file",
  Key: "Its keys are bound to that quote",
  NFT: "The quote names its membership token",
});
const NFT_CHECKS = new Set(["chain id", "contract", "token", "instance id of the statement", "registration"]);

/** In the order of display. @type {Map<string, [label: string, icon: string]>} */
const OUTCOMES = new Map([
  ["failed", ["failed", "stop"]],
  ["passed", ["passed", "check"]],
  ["not_configured", ["not configured", "skip"]],
  ["not_reached", ["not reached", "skip"]],
]);

/**
 * The checks of each member, and the verdict for which they were fetched.
 * @type {Map<number, { version: string, checks: Check[] }>}
 */
let verdicts = new Map();
let loading = false;

/** @param {Check} check */
function linkOf({ part, name }) {
  if (part === "quote" || part === "platform") return "Hardware";
  if (part === "image" || /^RTMR[012]$/.test(name)) return "Image";
  if (part === "binding" && NFT_CHECKS.has(name)) return "NFT";
  return part === "binding" || part === "keys" ? "Key" : "Application";
}

/** @param {Member} member */
const versionOf = member => JSON.stringify([state.status?.token_id, member.evidence]);

/** @param {number} observer */
async function load(observer) {
  const { members } = state;
  const stale = members.filter(member => verdicts.get(member.token_id)?.version !== versionOf(member));
  if (loading || state.unreachableSince || !stale.length) return;
  loading = true;
  verdicts = new Map([...verdicts].filter(([id]) => members.some(member => member.token_id === id)));
  try {
    for (const member of stale) {
      const version = versionOf(member);
      const { checks } = await get(at(observer, `/members/${member.token_id}/verdict`));
      verdicts.set(member.token_id, { version, checks });
    }
    changed();
  } finally {
    loading = false;
  }
}

/** @param {string} text */
const value = text => html("code", {}, (field("hex").checked ? text : shortHex(text)) || "nothing");

/** @param {{ expected: string, found: string }} check @param {boolean} compared */
function values({ expected, found }, compared) {
  const both = compared && expected !== found;
  return html(
    "dl",
    {},
    both && html("dt", {}, "expected"),
    both && html("dd", {}, value(expected)),
    html("dt", {}, "found"),
    html("dd", {}, value(found)),
  );
}

/** @param {Check} check @param {Tone} passed */
function checkRow(check, passed) {
  const [label, shape] = OUTCOMES.get(check.outcome) ?? [check.outcome, "skip"];
  const tone = check.outcome === "failed" ? "bad" : check.outcome === "passed" ? passed : "neutral";
  const unset = check.outcome === "not_configured";
  return html(
    "li",
    { class: `check ${tone}`, "data-outcome": check.outcome },
    html(
      "p",
      {},
      icon(shape),
      html("b", {}, capital(check.name)),
      html("small", {}, unset ? "not set in the policy" : label),
    ),
    check.outcome !== "not_reached" && values(check, !unset),
  );
}

/** @param {[string, string]} link @param {Check[]} all @param {string} trust */
function linkRow([name, claim], all, trust) {
  const order = [...OUTCOMES.keys()];
  const checks = all
    .filter(check => linkOf(check) === name)
    .toSorted((a, b) => order.indexOf(a.outcome) - order.indexOf(b.outcome));
  const failed = checks.find(check => check.outcome === "failed");
  const complete =
    checks.some(check => check.outcome === "passed") && !checks.some(check => check.outcome === "not_reached");
  // Green is reserved for evidence from real hardware.
  const passed = trust === "VERIFIED" ? "ok" : "info";
  const simulated =
    name === "Hardware" && all.some(check => check.name === "root certificate" && check.found.startsWith("simulator"));
  let [tone, shape, text] = [passed, "check", claim];
  if (failed) [tone, shape, text] = ["bad", "stop", `Failed: ${failed.name}`];
  else if (!complete) [tone, shape, text] = ["neutral", "skip", "Not checked"];
  else if (simulated) [tone, shape, text] = ["warn", "warning", "A simulator signed the quote"];
  else if (name === "Hardware" && trust !== "VERIFIED") text = "The quote's signatures are valid";
  const count = `${checks.filter(check => check.outcome === (failed ? "failed" : "passed")).length} ${failed ? "failed" : "passed"}`;
  const rows = checks.map(check => checkRow(check, passed));
  const shown = checks.filter(check => !failed || check.outcome === "failed").length;
  const more = html(
    "details",
    {},
    html("summary", {}, plural(rows.length - shown, "other check")),
    html("ul", {}, ...rows.slice(shown)),
  );
  return html(
    "li",
    { class: tone, "data-key": `${name} ${Boolean(failed)}`, "data-link": name },
    html(
      "details",
      { open: Boolean(failed) },
      html(
        "summary",
        {},
        icon(shape),
        html("b", {}, name),
        html("small", {}, (complete || Boolean(failed)) && count),
        html("span", {}, text),
      ),
      html("ul", {}, ...rows.slice(0, shown), rows.length > shown && html("li", {}, more)),
    ),
  );
}

/**
 * What other members report about the observer's own evidence. Rejection is usually mutual, so a serving node leaves out
 * the members that it rejects itself.
 * @param {Member} member
 */
function rejections(member) {
  const { status, members } = state;
  if (member.state !== "SELF" || !status) return [];
  const ignored = status.phase === "serving" ? members.filter(isRejected).map(other => other.token_id) : [];
  return status.rejected_by.filter(rejection => !ignored.includes(rejection.token_id));
}

/** @param {number | undefined} id */
const composeHash = id => verdicts.get(id ?? 0)?.checks.find(check => check.name === "compose hash")?.found;

/**
 * Says whether a member's host can set its variables. The observer knows that only for its own compose file.
 * @param {number} id
 */
function variables(id) {
  const { status } = state;
  if (!composeHash(id)) return "";
  if (composeHash(id) !== composeHash(status?.token_id)) return " Run synod verify to see who can set its variables.";
  return status?.checks_variables
    ? " It refuses variables that its host has set. synod verify audits the rest of its file."
    : " Its host can set its variables, including the API token.";
}

/** @param {Member} member */
function memberCard(member) {
  const { token_id: id, name, evidence } = member;
  const trust = trustOf(evidence);
  const checks = verdicts.get(id)?.checks ?? [];
  const expiry =
    evidence.until > 0 &&
    ` Valid until ${new Date(evidence.until * 1000).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" })}.`;
  // A failed check is shown in the tree, so the verdict need not repeat its values.
  const verdict = checks.some(check => check.outcome === "failed")
    ? evidence.verdict.split(" (expected")[0]
    : evidence.verdict;
  return html(
    "section",
    { class: "panel member", "data-key": id, "data-verdict": trust, "aria-label": `Node ${id}` },
    html(
      "header",
      {},
      html("h3", {}, `Node ${id}`),
      html("bdi", {}, name),
      html("span", { class: "badge", "data-trust": trust }, trust),
    ),
    ...rejections(member).map(rejection =>
      html(
        "div",
        { class: "check bad" },
        html("p", {}, icon("shield"), html("b", {}, `Node ${rejection.token_id} rejects it: ${rejection.check}`)),
        values(rejection, true),
      ),
    ),
    html("ol", { class: "chain" }, ...LINKS.map(link => linkRow(link, checks, trust))),
    html("footer", {}, verdict ? `${shortHex(verdict)}.` : "No verdict yet.", expiry, variables(id)),
  );
}

export function init() {
  byId("hex").addEventListener("change", render);
}

export function render() {
  if (!state.status) return;
  load(state.status.token_id).catch(ignoreFailure);
  /** @param {Member} member */
  const rank = member =>
    trustOf(member.evidence) === "REFUSED" || rejections(member).length
      ? 0
      : trustOf(member.evidence) === "PENDING"
        ? 1
        : 2;
  show("verifier", `as verified by node ${state.status.token_id}`);
  show("members", ...state.members.toSorted((a, b) => rank(a) - rank(b)).map(memberCard));
}

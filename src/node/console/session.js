// Sign-in as a user or with the API token, and what the user is told when a write fails.

import { ApiError, at, get, hasApiToken, hasToken, isUndecided, post, setToken } from "./api.js";
import { byId, field, report, show } from "./dom.js";
import { capital } from "./format.js";
import { assess, homeProblem } from "./health.js";
import { parseToken } from "./input.js";
import { reconnect, signOut } from "./poll.js";
import { state } from "./state.js";

const dialog = /** @type {HTMLDialogElement} */ (byId("sign-in"));

function openDialog() {
  byId("plaintext").hidden = isSecureContext;
  show("token-error");
  if (!dialog.open) dialog.showModal();
}

/** @param {string} name */
async function signInAsUser(name) {
  const login = { name, password: field("token").value };
  const { token } = await post(at(state.home, "/v3/auth/authenticate"), login).catch(error => {
    if (error.message.includes("authentication failed")) throw new Error("The user or the password is wrong.");
    if (error.message.includes("not enabled")) throw new Error("Users cannot sign in until “etcdctl auth enable”.");
    throw error;
  });
  setToken(token, name);
}

async function signInWithApiToken() {
  const token = parseToken(field("token").value);
  const status = await get(at(state.home, "/status"), { Authorization: `Bearer ${token}` });
  if (!status.can_write) throw new Error("This is not the node's API token.");
  setToken(token);
}

async function signIn() {
  const name = field("user").value.trim();
  await (name ? signInAsUser(name) : signInWithApiToken());
  dialog.close();
  reconnect();
}

export function initSession() {
  byId("session").addEventListener("click", () => (hasToken() ? signOut() : openDialog()));
  byId("token-cancel").addEventListener("click", () => dialog.close());
  dialog.addEventListener("close", () => (field("token").value = ""));
  byId("token-form").addEventListener("submit", event => {
    event.preventDefault();
    signIn().catch(error => show("token-error", error.message));
  });
}

/**
 * The failures on display whose cause can pass, by the id of their element: each with its text, and whether the page has
 * seen the cause yet.
 * @type {Map<string, { text: string, isOver: () => boolean, hasBegun: boolean }>}
 */
const passing = new Map();

const isServed = () => !homeProblem(state) && ["healthy", "degraded", "unreplicated"].includes(assess(state).name);

/** @param {string} output @param {string} text @param {() => boolean} isOver */
function reportUntil(output, text, isOver) {
  report(output, "bad", text);
  passing.set(output, { text, isOver, hasBegun: !isOver() });
}

function clearPastFailures() {
  for (const [output, failure] of passing) {
    if (!failure.isOver()) failure.hasBegun = true;
    else if (failure.hasBegun) {
      if (byId(output).textContent === failure.text) report(output, "neutral", "");
      passing.delete(output);
    }
  }
}

/** Reports that nothing can be sent, if the node that the page acts as does not run. @param {string} output */
export function refuseIfDown(output) {
  if ((!state.lab && !state.statuses.size) || state.statuses.has(state.home)) return false;
  const node = state.home;
  const text = `Nothing was sent: node ${node} ${homeProblem(state)}. Start or resume it, or act as another node.`;
  reportUntil(output, text, () => state.home !== node || state.statuses.has(node));
  return true;
}

export function renderSession() {
  clearPastFailures();
  byId("session").hidden = !hasToken() && state.statuses.get(state.home)?.can_write !== false;
  show("session", hasToken() ? "Sign out" : "Sign in");
  document.body.classList.toggle("locked", state.locked);
  document.body.toggleAttribute("data-user", hasToken() && !hasApiToken());
}

/** The node's explanation, without its advice for programs that call the API. @param {ApiError} error */
function explain({ code, message }) {
  if (code === "unknown-node") return "The other node is not responding, or is no longer a member.";
  if (code === "node-down") return "The node is not running.";
  return capital(message.replace(/ (A trade request looks like|See GET |Retry with the same ).*/s, ""));
}

/** @param {string} output The id of the element for the message. @param {unknown} error */
export function reportFailure(output, error) {
  if (!(error instanceof ApiError)) throw error;
  if (error.status === 401) {
    reportUntil(output, `Sign in${hasToken() ? " with the API token" : ""}, then try again.`, hasApiToken);
    openDialog();
  } else if (isUndecided(error)) {
    report(output, "warn", `The outcome is unknown. Try again: it takes effect only once. ${explain(error)}`);
  } else if (error.status === 503) {
    reportUntil(output, explain(error), isServed);
  } else {
    report(output, "bad", explain(error));
  }
}

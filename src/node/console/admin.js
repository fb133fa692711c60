// The Admin view: the users of the key-value store, the scheduled backups and the published volumes. It polls while it
// is visible.

import { ApiError, at, forEachLimited, get, post, repeat } from "./api.js";
import { keyText, utf8 } from "./bytes.js";
import { byId, html, report, show } from "./dom.js";
import { age, capital, number, plural, shortHex, size } from "./format.js";
import { ROWS_MAX, changed, state } from "./state.js";
import { after } from "./tree.js";

/** @typedef {{ permType?: string, key?: string, range_end?: string }} Permission The keys are in base64. */
/** @typedef {{ name: string, roles: string[] }} User */
/**
 * @typedef {object} Users
 * @property {string} revision Of the users and roles.
 * @property {boolean} enabled
 * @property {number} count
 * @property {User[]} listed
 * @property {Map<string, Permission[]>} roles
 */
/** @typedef {{ name: string, time: number, index: number, size_bytes: number, current: boolean }} Backup */
/**
 * @typedef {object} Schedule
 * @property {string | null} destination
 * @property {number} interval_s
 * @property {Backup[]} recent
 * @property {boolean} overdue
 * @property {string | null} error
 */
/**
 * @typedef {object} Volume
 * @property {string} app
 * @property {string} name
 * @property {string} holder
 * @property {string[]} standbys
 * @property {number} size_bytes
 * @property {number | null} last_snapshot
 * @property {string} [state] Absent up to release 0.4.0, like the following.
 * @property {{ name: string, state: string }[]} [copies]
 * @property {string[]} [conditions]
 */

const POLL_MS = 2000;
const TEXT_BYTES_MAX = 120;
const DATE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });
/** @type {Record<string, string>} */
const VERBS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
/** @type {Record<string, string>} */
const VOLUME_WARNINGS = {
  volume_bucket_stuck: "bucket stuck",
  volume_job_failed: "job failed",
  volume_checkpoint_overdue: "checkpoint overdue",
  volume_no_standby: "no standby",
};

let users = /** @type {Users | ApiError | null} */ (null);
let schedule = /** @type {Schedule | ApiError | null} */ (null);
let published = /** @type {{ volumes: Volume[] } | ApiError | null} */ (null);

/** @param {string} method @param {object} body */
const auth = (method, body = {}) => post(at(state.home, `/v3/auth/${method}`), body);

/** @returns {Promise<Users>} */
async function readUsers() {
  const { enabled = false, authRevision: revision } = await auth("status");
  /** @type {{ users?: string[] }} */
  const { users: names = [] } = await auth("user/list");
  if (users && !(users instanceof ApiError) && users.revision === revision) return { ...users, enabled };
  const listed = names.slice(0, ROWS_MAX).map(name => ({ name, roles: /** @type {string[]} */ ([]) }));
  await forEachLimited(listed, async user => (user.roles = (await auth("user/get", { name: user.name })).roles ?? []));
  const roles = new Map();
  const used = [...new Set(listed.flatMap(user => user.roles))].filter(role => role !== "root");
  await forEachLimited(used, async role => roles.set(role, (await auth("role/get", { role })).perm ?? []));
  return { revision, enabled, count: names.length, listed, roles };
}

/** @param {unknown} error */
function failure(error) {
  if (error instanceof ApiError) return error;
  throw error;
}

/** @param {() => Promise<unknown>} read */
const whileVisible = read => async () => {
  if (document.hidden || byId("view-admin").hidden || state.home === 0) return;
  await read();
  changed();
};

export function init() {
  // Users need a quorum and backups do not, so each has its own loop.
  const wakers = [
    async () => (users = await readUsers().catch(failure)),
    async () => (schedule = await get(at(state.home, "/backups")).catch(failure)),
    async () => (published = await get(at(state.home, "/volumes")).catch(failure)),
  ].map(read => repeat(POLL_MS, whileVisible(read)));
  addEventListener("hashchange", () => setTimeout(() => wakers.forEach(wake => wake())));
}

/** A name or a key, with its invisible characters escaped. @param {string} bytes */
const code = bytes => html("code", {}, html("bdi", {}, keyText(bytes, TEXT_BYTES_MAX)));

/** @param {Permission} permission */
function permissionRow({ permType = "READ", key = "", range_end: rangeEnd = "" }) {
  const [start, end] = [atob(key), atob(rangeEnd)];
  const row = (/** @type {import("./dom.js").Child[]} */ ...keys) => html("li", {}, `${VERBS[permType]} `, ...keys);
  if (end === "") return row("the key ", code(start));
  if (end === "\0") return ["", "\0"].includes(start) ? row("all keys") : row("all keys from ", code(start));
  return end === after(start) ? row("the prefix ", code(start)) : row(code(start), " up to ", code(end));
}

/** @param {User} user @param {Users["roles"]} permissions */
function userRow({ name, roles }, permissions) {
  const rows = roles.includes("root")
    ? [html("li", {}, "everything")]
    : roles.flatMap(role => permissions.get(role) ?? []).map(permissionRow);
  return html(
    "tr",
    { "data-key": name },
    html("td", {}, code(utf8(name))),
    html("td", {}, html("ul", {}, ...roles.map(role => html("li", {}, code(utf8(role)))))),
    html("td", {}, rows.length ? html("ul", {}, ...rows) : "nothing"),
  );
}

/** @param {ApiError} error @param {string} what */
function explain({ status, message }, what) {
  const isRefused = [401, 403].includes(status) || /user name is empty|permission denied/.test(message);
  if (!isRefused) return capital(message);
  return `To see the ${what}, sign in as a user with the role root, or with the API token.`;
}

function renderUsers() {
  if (!users || users instanceof ApiError) {
    report("users-note", "neutral", users ? explain(users, "users") : "");
    return show("users");
  }
  const { enabled, count, listed, roles } = users;
  const shown = count > listed.length ? `The first ${number(listed.length)} of ${plural(count, "user")}.` : "";
  if (count === 0) report("users-note", "neutral", "There are no users. Add one with “etcdctl user add”.");
  else if (enabled) report("users-note", "neutral", shown);
  else report("users-note", "warn", `Roles do not apply until “etcdctl auth enable”. ${shown}`);
  show("users", ...listed.map(user => userRow(user, roles)));
}

/** @param {Backup} backup */
const backupRow = ({ name, time, index, size_bytes: bytes, current }) =>
  html(
    "tr",
    { "data-key": name },
    html("td", {}, DATE.format(time * 1000), html("small", {}, `${age(Date.now() / 1000 - time)} ago`)),
    html(
      "td",
      {},
      code(utf8(name)),
      html("small", {}, `up to entry ${number(index)}${current ? "" : " of another history"}`),
    ),
    html("td", {}, size(bytes)),
  );

function renderBackups() {
  if (!schedule || schedule instanceof ApiError) {
    report("backups-note", "neutral", schedule ? explain(schedule, "backups") : "");
    return show("backups");
  }
  const { destination, interval_s: interval, recent, overdue, error } = schedule;
  const facts = [
    destination ? `Every ${age(interval)} to ${destination}.` : "No backups are scheduled. See docs/cluster/backup.md.",
    overdue && "A backup is overdue.",
    error && `The last attempt failed: ${error}`,
  ];
  const warns = error || !destination ? "warn" : "neutral";
  report("backups-note", overdue ? "bad" : warns, facts.filter(Boolean).join(" "));
  show("backups", ...recent.map(backupRow));
}

/** @param {Volume} volume */
function volumeState({ state: word = "unknown", conditions = [] }) {
  const pill = (/** @type {string} */ tone, /** @type {string} */ text) =>
    html("li", {}, html("span", { class: `pill ${tone}` }, text));
  const tone = conditions.includes("volume_not_served") ? "bad" : word === "serving" ? "ok" : "neutral";
  const warnings = conditions.filter(it => it !== "volume_not_served");
  return html("ul", {}, pill(tone, word), ...warnings.map(it => pill("warn", VOLUME_WARNINGS[it] ?? it)));
}

/** The copies' own reports. Without any, the names in the last holder's summary. @param {Volume} volume */
function volumeCopies({ state: word = "unknown", holder, standbys, copies = [] }) {
  const named = [{ name: holder, state: "holder" }, ...standbys.map(name => ({ name, state: "standby" }))];
  const rows = (word === "unknown" ? named.filter(it => it.name) : copies).map(it =>
    html("li", {}, code(utf8(it.name)), ` ${it.state}`),
  );
  return rows.length ? html("ul", {}, ...rows) : "none";
}

/** @param {Volume} volume */
function volumeRow(volume) {
  const { app, name, size_bytes: bytes, last_snapshot: snapshot } = volume;
  return html(
    "tr",
    { "data-key": `${app}/${name}` },
    html("td", {}, code(utf8(name)), html("small", { title: app }, `app ${shortHex(app)}`)),
    html("td", {}, volumeState(volume)),
    html("td", {}, volumeCopies(volume)),
    html("td", {}, size(bytes)),
    html("td", {}, snapshot === null ? "none" : `${age(Date.now() / 1000 - snapshot)} ago`),
  );
}

function renderVolumes() {
  const volumes = !published || published instanceof ApiError ? [] : published.volumes;
  byId("published").hidden = volumes.length === 0;
  show("volumes", ...volumes.slice(0, ROWS_MAX).map(volumeRow));
}

export function render() {
  renderUsers();
  renderBackups();
  renderVolumes();
}

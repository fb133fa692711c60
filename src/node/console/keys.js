// The Keys view: a tree of the shared keyspace, and the selected key. It polls etcd's JSON gateway while it is visible.

import { ApiError, at, ignoreFailure, noResponse, post, repeat, send } from "./api.js";
import { keyText, preview, toHex, utf8 } from "./bytes.js";
import { byId, field, html, onClick, report, saveFile, show } from "./dom.js";
import { initEditor, openEditor } from "./editor.js";
import { age, plural } from "./format.js";
import { changed, state } from "./state.js";
import { PAGE_ROWS, foldersOf, readFolder } from "./tree.js";

/** @import { Child } from "./dom.js" */
/** @import { Folder, Row } from "./tree.js" */
/** @import { KeyValue, Range } from "./types.js" */

const POLL_MS = 1000;
/** Reading a tree makes the node count its keys, so the next read waits this many times as long as the last one took. */
const TREE_REST_FACTOR = 10;
const TREE_REST_MAX_MS = 20_000;
const LISTED_KEY_BYTES_MAX = 120;
const SELECTED_KEY_BYTES_MAX = 1024;

/** What the user asked for. Each change replaces the object, so a response can be matched to it. */
let listing = { prefix: "", open: /** @type {Map<string, number>} */ (new Map()) };
/** The key is in base64. A `revision` of 0 follows the latest version. */
let selection = { key: "", revision: 0 };

let tree = /** @type {{ of: typeof listing, root: Folder, revision: string, restsUntil: number } | null} */ (null);
/**
 * @typedef {object} Detail
 * @property {typeof selection} of
 * @property {KeyValue} [entry]
 * @property {number} [size]
 * @property {ReturnType<typeof preview>} [value]
 * @property {string} [absence] Why there is no entry.
 */
/** @type {Detail | null} */
let detail = null;
let lease = { id: "", secondsLeft: 0 };
let failure = /** @type {ApiError | null} */ (null);
let wake = () => {};

const isVisible = () => !document.hidden && !byId("view-keys").hidden && state.home > 0;

/** Reads the node's own state, which also works without a quorum. @param {object} query @returns {Promise<Range>} */
const range = query => post(at(state.home, "/v3/kv/range"), { ...query, serializable: true });

async function pollTree() {
  const of = listing;
  // A user may be allowed to read only this prefix.
  const { revision } = (await range({ key: btoa(utf8(of.prefix) || "\0"), count_only: true })).header;
  const started = performance.now();
  if (tree?.of === of && (tree.revision === revision || started < tree.restsUntil)) return;
  const root = await readFolder(range, utf8(of.prefix), of.open);
  const restMs = Math.min(TREE_REST_FACTOR * (performance.now() - started), TREE_REST_MAX_MS);
  tree = { of, root, revision, restsUntil: performance.now() + restMs };
}

async function pollDetail() {
  const of = selection;
  if (!of.key || (detail?.of === of && of.revision > 0)) return;
  try {
    if (detail?.of === of) {
      const { kvs } = await range({ ...of, keys_only: true });
      if (kvs?.[0].mod_revision === detail.entry?.mod_revision) return;
    }
    const [found] = (await range(of)).kvs ?? [];
    const bytes = atob(found?.value ?? "");
    detail = found
      ? { of, entry: found, size: bytes.length, value: preview(bytes) }
      : { of, absence: "This key has been deleted." };
  } catch (error) {
    if (!(error instanceof ApiError && error.message.includes("has been compacted"))) throw error;
    detail = { of, absence: "Older versions have been compacted." };
  }
}

async function poll() {
  if (!isVisible()) return;
  try {
    await pollTree();
    await pollDetail();
    failure = null;
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    failure = error;
  }
  changed();
}

/** This read needs a quorum, so it has its own loop and cannot hold up the others. */
async function pollLease() {
  const id = detail?.entry?.lease;
  if (!isVisible() || !id) return;
  const status = await post(at(state.home, "/v3/lease/timetolive"), { ID: id }).catch(ignoreFailure);
  lease = { id: status ? id : "", secondsLeft: Number(status?.TTL ?? 0) };
  changed();
}

/** @param {{ list?: typeof listing, select?: typeof selection }} change */
function ask({ list = listing, select = selection }) {
  if (select !== selection) show("key-result");
  [listing, selection] = [list, select];
  wake();
  changed();
}

/** @param {string} path @param {number} rows 0 closes the folder. */
function setRows(path, rows) {
  const open = new Map(listing.open).set(path, rows);
  if (!rows) open.delete(path);
  ask({ list: { ...listing, open } });
}

/** Selects a key that the editor has written, and opens its folders. @param {string} key @param {string} message */
function reveal(key, message) {
  const open = new Map(listing.open);
  for (const path of foldersOf(atob(key))) open.set(path, open.get(path) ?? PAGE_ROWS);
  ask({ list: { ...listing, open }, select: { key, revision: 0 } });
  report("key-result", "ok", message);
}

/** A signed read exists for a key of any age. @param {KeyValue} entry */
async function saveReceipt({ key, mod_revision: written }) {
  const nonce = String.fromCharCode(...crypto.getRandomValues(new Uint8Array(32)));
  const read = { key: `0x${toHex(atob(key), "")}`, nonce: `0x${toHex(nonce, "")}`, revision: selection.revision };
  report("key-result", "neutral", "Waiting for a majority to sign…");
  try {
    const response = await send(at(state.home, "/receipts/reads"), read);
    const text = await response.text().catch(noResponse);
    const { kvs } = JSON.parse(text);
    if (kvs && String(kvs[0]?.mod_revision) !== written) {
      return report("key-result", "warn", "No receipt: the key has just changed. Check its value, and try again.");
    }
    saveFile("receipt.json", new Blob([text], { type: "application/json" }));
    report("key-result", "ok", "Downloaded. Check it with “synod verify receipt.json --policy FILE --members FILE”.");
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    report("key-result", "bad", `No receipt: ${error.message}`);
  }
}

/** The entry on display, unless the user has selected another since. */
const shownEntry = () => (detail?.of === selection ? detail.entry : undefined);

/** @param {string} id @param {(entry: KeyValue) => unknown} action */
const onEntryButton = (id, action) =>
  byId(id).addEventListener("click", () => {
    const entry = shownEntry();
    if (entry) action(entry);
  });

export function init() {
  wake = repeat(POLL_MS, poll);
  repeat(POLL_MS, pollLease);
  initEditor(reveal);
  addEventListener("hashchange", () => setTimeout(wake));
  byId("key-filter").addEventListener("submit", event => event.preventDefault());
  byId("prefix").addEventListener("input", () => ask({ list: { ...listing, prefix: field("prefix").value } }));
  byId("key-new").addEventListener("click", () => openEditor("create", undefined, listing.prefix));
  byId("key-latest").addEventListener("click", () => ask({ select: { ...selection, revision: 0 } }));
  onEntryButton("key-older", ({ key, mod_revision }) => ask({ select: { key, revision: Number(mod_revision) - 1 } }));
  onEntryButton("key-edit", entry => openEditor("edit", entry));
  onEntryButton("key-delete", entry => openEditor("delete", entry));
  onEntryButton("key-receipt", saveReceipt);
  onClick(byId("keys"), "[data-folder]", ({ folder = "", rows }) => setRows(atob(folder), Number(rows)));
  onClick(byId("keys"), "[data-entry]", ({ entry = "" }) => {
    ask({ select: { key: entry, revision: 0 } });
    byId("key-detail").scrollIntoView({ block: "nearest" });
  });
}

/** @param {ApiError} error */
function explain({ status, message }) {
  if (status === 401 || message.includes("user name is empty")) return "Sign in to see the keys.";
  if (message.includes("permission denied")) return "Your roles do not cover these keys. Enter a prefix that they cover.";
  if (status === 403 && message.includes("needs TLS")) {
    return "The node serves keys only over TLS that ends inside it. Run it with --http-tls cluster, and use https://.";
  }
  return `The keys cannot be read${tree ? ", so this list may be out of date" : ""}: ${message}`;
}

/** @param {Row} row @param {number} parentLength The bytes of its path that the folder above it shows. */
function treeRow({ path, entry, content }, parentLength) {
  const name = html("code", {}, keyText(path.slice(parentLength) || path, LISTED_KEY_BYTES_MAX));
  const isOpen = listing.open.has(path);
  const role = entry
    ? { "data-entry": entry.key, "aria-current": entry.key === selection.key && "true" }
    : { "data-folder": btoa(path), "data-rows": isOpen ? 0 : PAGE_ROWS, "aria-expanded": String(isOpen) };
  const note = entry ? `rev ${entry.mod_revision}` : content && plural(content.count, "key");
  const pill = entry?.lease && html("span", { class: "pill info" }, "lease");
  return html(
    "li",
    { "data-key": btoa(path) },
    html("button", { type: "button", ...role }, name, pill, html("small", {}, note)),
    isOpen && content && html("ol", {}, ...folderRows(content, path.length)),
  );
}

/** @param {Folder} folder @param {number} parentLength @returns {Child[]} */
function folderRows({ path, rows, more }, parentLength) {
  const button = { type: "button", class: "more", "data-folder": btoa(path), "data-rows": rows.length + PAGE_ROWS };
  return [
    ...rows.map(row => treeRow(row, parentLength)),
    more && html("li", { "data-key": "-" }, html("button", button, "Show more")),
  ];
}

function renderList() {
  const empty = tree?.of.prefix ? "No key starts with this prefix." : "The store is empty. Choose New key to add one.";
  if (failure) report("keys-note", "warn", explain(failure));
  else report("keys-note", "neutral", !tree ? "Loading…" : tree.root.count ? "" : empty);
  show("keys-source", tree && `${plural(tree.root.count, "key")} · node ${state.home} at revision ${tree.revision}`);
  show("keys", ...(tree ? folderRows(tree.root, 0) : []));
  field("key-new").disabled = !tree;
}

/** The id is in hex, as etcdctl writes it. @param {string} id */
function leaseText(id) {
  const left = lease.secondsLeft < 0 ? "expired" : `${age(lease.secondsLeft)} left`;
  return BigInt(id).toString(16) + (lease.id === id ? `, ${left}` : "");
}

/** @param {string} name @param {Child} value */
const fact = (name, value) => html("div", {}, html("dt", {}, name), html("dd", {}, value));

function renderDetail() {
  const { of, entry, size = 0, value, absence } = detail ?? {};
  field("key-older").disabled = Number(entry?.version ?? 0) < 2;
  field("key-latest").disabled = selection.revision === 0;
  field("key-receipt").disabled = !shownEntry();
  for (const id of ["key-edit", "key-delete"]) field(id).disabled = !shownEntry() || selection.revision > 0;
  const name = of && html("code", { id: "key-name" }, keyText(atob(of.key), SELECTED_KEY_BYTES_MAX));
  if (!entry || !value) return show("key-value", name, html("p", { class: "hint" }, absence ?? "Select a key."));
  const facts = [
    fact("Version", entry.version),
    fact("Modified", `revision ${entry.mod_revision}`),
    fact("Created", `revision ${entry.create_revision}`),
    fact("Size", plural(size, "byte") + (value.binary ? ", binary" : "")),
    fact("Lease", entry.lease ? leaseText(entry.lease) : "none"),
  ];
  const cut = `Showing the first ${plural(value.shown, "byte")}. “synod kv get” prints the whole value.`;
  show(
    "key-value",
    name,
    html("dl", {}, ...facts),
    value.shown < size && html("p", { class: "hint" }, cut),
    html("pre", { "data-empty": "The value is empty." }, value.text),
  );
}

export function render() {
  renderList();
  renderDetail();
}

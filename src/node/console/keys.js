// The Keys view: a read-only browser for the key-value store. It polls etcd's JSON gateway only while it is visible.

import { ApiError, at, ignoreFailure, post, repeat } from "./api.js";
import { keyText, preview, utf8 } from "./bytes.js";
import { byId, field, html, onClick, report, show } from "./dom.js";
import { duration, number, plural } from "./format.js";
import { changed, state } from "./state.js";

/** @import { Child } from "./dom.js" */
/** @import { KeyValue, Range } from "./types.js" */

const POLL_MS = 1000;
const PAGE_KEYS = 50;
const LISTED_KEY_BYTES_MAX = 120;
const SELECTED_KEY_BYTES_MAX = 1024;

/** What the user asked for. Keys are in base64. Each change replaces the object, so a response can be matched to it. */
let listing = { prefix: "", /** The first key of each page after the first. */ starts: /** @type {string[]} */ ([]) };
/** A `revision` of 0 follows the latest version. */
let selection = { key: "", revision: 0 };

let page = /** @type {{ of: typeof listing, range: Range } | null} */ (null);
/**
 * @typedef {object} Detail
 * @property {typeof selection} of
 * @property {KeyValue} [entry] Without its value, because only the preview is kept.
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

/** Reads the node's own state, which also works without a quorum. @param {object} request @returns {Promise<Range>} */
const range = request => post(at(state.home, "/v3/kv/range"), { ...request, serializable: true });

async function pollPage() {
  const of = listing;
  if (page?.of === of) {
    // A page counts all keys with its prefix, so it is read again only after the store has changed.
    const { header } = await range({ key: btoa("\0"), count_only: true });
    if (header.revision === page.range.header.revision) return;
  }
  const prefix = utf8(of.prefix);
  // UTF-8 has no byte 0xff, so the increment cannot overflow. A zero byte means the first key, or no end.
  const end = prefix && prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1);
  const key = of.starts.at(-1) ?? btoa(prefix || "\0");
  page = { of, range: await range({ key, range_end: btoa(end || "\0"), limit: PAGE_KEYS, keys_only: true }) };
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
      ? { of, entry: { ...found, value: "" }, size: bytes.length, value: preview(bytes) }
      : { of, absence: "This key has been deleted." };
  } catch (error) {
    if (!(error instanceof ApiError && error.message.includes("has been compacted"))) throw error;
    detail = { of, absence: "Older versions have been compacted." };
  }
}

async function poll() {
  if (!isVisible()) return;
  try {
    await pollPage();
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
  [listing, selection] = [list, select];
  wake();
  changed();
}

function nextPage() {
  const last = page?.of === listing && page.range.more && page.range.kvs?.at(-1);
  if (last) ask({ list: { ...listing, starts: [...listing.starts, btoa(`${atob(last.key)}\0`)] } });
}

function olderVersion() {
  const entry = detail?.of === selection && detail.entry;
  if (entry) ask({ select: { key: entry.key, revision: Number(entry.mod_revision) - 1 } });
}

export function init() {
  wake = repeat(POLL_MS, poll);
  repeat(POLL_MS, pollLease);
  addEventListener("hashchange", () => setTimeout(wake));
  byId("key-filter").addEventListener("submit", event => event.preventDefault());
  byId("prefix").addEventListener("input", () => ask({ list: { prefix: field("prefix").value, starts: [] } }));
  byId("keys-next").addEventListener("click", nextPage);
  byId("keys-back").addEventListener("click", () => ask({ list: { ...listing, starts: listing.starts.slice(0, -1) } }));
  byId("key-older").addEventListener("click", olderVersion);
  byId("key-latest").addEventListener("click", () => ask({ select: { ...selection, revision: 0 } }));
  onClick(byId("keys"), "li", ({ key = "" }) => {
    ask({ select: { key, revision: 0 } });
    byId("key-detail").scrollIntoView({ block: "nearest" });
  });
}

/** @param {ApiError} error */
function explain({ status, message }) {
  if (status === 401 || message.includes("user name is empty")) return "Sign in to see the keys.";
  if (status === 412) {
    return "The key-value store needs feature level 2. Update every node, then run “synod upgrade”.";
  }
  if (status === 403 && message.includes("needs TLS")) {
    return "The node serves keys only over TLS that ends inside it. Run it with --http-tls cluster, and use https://.";
  }
  return `The keys cannot be read${page ? ", so this list may be out of date" : ""}: ${message}`;
}

/** @param {KeyValue} entry */
const keyRow = ({ key, mod_revision, lease: id }) =>
  html(
    "li",
    { "data-key": key },
    html(
      "button",
      { type: "button", "aria-current": key === selection.key && "true" },
      html("code", {}, keyText(atob(key), LISTED_KEY_BYTES_MAX)),
      id && html("span", { class: "pill info" }, "lease"),
      html("small", {}, `rev ${mod_revision}`),
    ),
  );

/** @param {typeof listing} of */
function whyEmpty({ prefix, starts }) {
  if (starts.length) return "The keys of this page have been deleted.";
  return prefix ? "No key starts with this prefix." : "The store is empty. Add a key with “synod kv put KEY VALUE”.";
}

function renderList() {
  const { header, kvs = [], count = 0, more = false } = page?.range ?? {};
  if (failure) report("keys-note", "warn", explain(failure));
  else report("keys-note", "neutral", !page ? "Loading…" : kvs.length ? "" : whyEmpty(page.of));
  show("keys-source", header && `node ${state.home} at revision ${header.revision}`);
  show("keys", ...kvs.map(keyRow));
  const before = PAGE_KEYS * (page?.of.starts.length ?? 0);
  const place = `${number(before + 1)}–${number(before + kvs.length)} of ${number(before + Number(count))}`;
  show("keys-place", kvs.length > 0 && place);
  field("keys-back").disabled = listing.starts.length === 0;
  field("keys-next").disabled = !more;
}

/** The id is in hex, as etcdctl writes it. @param {string} id */
function leaseText(id) {
  const left = lease.secondsLeft < 0 ? "expired" : `${duration(lease.secondsLeft * 1000).replace(".0", "")} left`;
  return BigInt(id).toString(16) + (lease.id === id ? `, ${left}` : "");
}

/** @param {string} name @param {Child} value */
const fact = (name, value) => html("div", {}, html("dt", {}, name), html("dd", {}, value));

function renderDetail() {
  const { of, entry, size = 0, value, absence } = detail ?? {};
  field("key-older").disabled = Number(entry?.version ?? 0) < 2;
  field("key-latest").disabled = selection.revision === 0;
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

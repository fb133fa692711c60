// The dialog that creates, edits and deletes a key. Each write is a transaction that compares the key's revision with
// the one that the user saw. So it never replaces an unseen change.

import { ApiError, at, isUndecided, post } from "./api.js";
import { fromHex, fromText, keyText, preview, toHex, toText, utf8 } from "./bytes.js";
import { byId, field, report, show } from "./dom.js";
import { state } from "./state.js";

/** @import { KeyValue } from "./types.js" */

const dialog = /** @type {HTMLDialogElement} */ (byId("editor"));
const TITLES = { create: "New key", edit: "Edit key", delete: "Delete this key?" };
const NAME_BYTES_MAX = 120;
const NOT_HEX = "Enter each byte as two hex digits, such as 00 41 ff.";

/**
 * @typedef {object} Draft
 * @property {keyof typeof TITLES} action
 * @property {string} key In base64. It is empty for a new key, which the user types.
 * @property {KeyValue} [seen] The version that the user agreed to replace.
 * @property {string} newline
 * @property {boolean} [busy]
 * @property {boolean} [undecided] An attempt had an unknown outcome.
 */
/** @type {Draft} */
let draft = { action: "create", key: "", newline: "\n" };
/** @type {(key: string, message: string) => void} */
let onDone = () => {};

/** Shows the bytes as hex if that is asked for, or if they are not text. @param {string} bytes */
function setValue(bytes, asHex = false) {
  const editable = asHex ? null : toText(bytes);
  draft.newline = editable?.newline ?? "\n";
  field("editor-value").value = editable?.text ?? toHex(bytes);
  field("editor-hex").checked = !editable;
}

/** @param {boolean} isHex */
const typedValue = isHex => (isHex ? fromHex : fromText)(field("editor-value").value, draft.newline);

function switchFormat() {
  const wantsHex = field("editor-hex").checked;
  const bytes = typedValue(!wantsHex);
  if (bytes === null) field("editor-hex").checked = true;
  else setValue(bytes, wantsHex);
  if (field("editor-hex").checked === wantsHex) return;
  report("editor-note", "bad", bytes === null ? NOT_HEX : "Editing this value as text would change its bytes.");
}

function clearConflict() {
  show("editor-note");
  show("editor-submit", draft.action === "delete" ? "Delete" : "Save");
  byId("editor-theirs").hidden = true;
}

/** @param {Draft["action"]} action @param {KeyValue} [entry] @param {string} prefix The start of a new key. */
export function openEditor(action, entry, prefix = "") {
  draft = { action, key: entry?.key ?? "", seen: entry, newline: "\n" };
  show("h-editor", TITLES[action]);
  field("editor-key").value = entry ? keyText(atob(entry.key), Infinity) : prefix;
  field("editor-key").readOnly = action !== "create";
  for (const id of ["editor-value-label", "editor-hex-label"]) byId(id).hidden = action === "delete";
  setValue(action === "edit" ? atob(entry?.value ?? "") : "");
  clearConflict();
  show("editor-cancel", "Cancel");
  dialog.showModal();
  byId({ create: "editor-key", edit: "editor-value", delete: "editor-cancel" }[action]).focus();
}

/** @param {Draft} of */
const notWritten = of => (of.undecided ? "An earlier attempt may have been saved. This one was not" : "Nothing was written");

/** @param {KeyValue} [current] */
function showConflict(current) {
  const what = !current
    ? "has been deleted meanwhile."
    : `${draft.seen ? "has changed meanwhile" : "exists already"}. Its value at revision ${current.mod_revision} is:`;
  report("editor-note", "warn", `${notWritten(draft)}, because this key ${what}`);
  const bytes = atob(current?.value ?? "");
  const { text, shown } = preview(bytes);
  show("editor-theirs", text, shown < bytes.length && "…");
  byId("editor-theirs").hidden = !current;
  show("editor-submit", draft.action === "delete" ? "Delete anyway" : current ? "Overwrite" : "Create again");
  draft.seen = current;
  // A second press of Enter must not confirm what the user has not read yet.
  byId(current ? "editor-theirs" : "editor-value").focus();
}

/**
 * Returns a message if the key is now as the user wants it, or else its current version.
 * @param {Draft} of @param {string} key @param {string} value Both in base64.
 * @returns {Promise<{ message?: string, current?: KeyValue }>}
 */
async function write({ action, seen }, key, value) {
  const [deletes, exists] = [action === "delete", seen?.key === key];
  const { succeeded, header, responses } = await post(at(state.home, "/v3/kv/txn"), {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: exists ? seen?.mod_revision : "0" }],
    success: [deletes ? { request_delete_range: { key } } : { request_put: { key, value, ignore_lease: exists } }],
    failure: [{ request_range: { key } }],
  });
  if (succeeded) return { message: `${deletes ? "Deleted" : "Saved"} at revision ${header.revision}.` };
  const current = responses[0].response_range.kvs?.[0];
  if (deletes) return current ? { current } : { message: "The key was deleted already." };
  return current && (current.value ?? "") === value ? { message: "The key has this value already." } : { current };
}

/** @param {Draft} of @param {ApiError} error */
function explain(of, error) {
  const mayCommit = isUndecided(error) || (error.status >= 500 && !error.message.includes("no leader"));
  if (!mayCommit) return `${notWritten(of)}: ${error.message}`;
  of.undecided = true;
  const retry = of.seen ? "It is safe to try again." : "A retry creates the key if it does not exist then.";
  return `The outcome is unknown. ${retry} ${error.message}`;
}

async function submit() {
  const of = draft;
  const key = of.key || btoa(utf8(field("editor-key").value));
  const bytes = typedValue(field("editor-hex").checked);
  if (of.busy) return;
  if (!key || bytes === null) return report("editor-note", "bad", key ? NOT_HEX : "Enter a key.");
  of.busy = true;
  report("editor-note", "neutral", "Waiting for the commit…");
  // Closing the dialog does not cancel the write, so its result may have to appear in the view.
  show("editor-cancel", "Close");
  const isOpen = () => of === draft && dialog.open;
  /** @param {string} text */
  const reportInView = text => report("key-result", "bad", `${keyText(atob(key), NAME_BYTES_MAX)}: ${text}`);
  try {
    const { message, current } = await write(of, key, btoa(bytes));
    if (message) onDone(key, message);
    else if (isOpen()) showConflict(current);
    else reportInView(`${notWritten(of)}, because the key has changed meanwhile.`);
    if (message && isOpen()) dialog.close();
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    if (isOpen()) report("editor-note", "bad", explain(of, error));
    else reportInView(explain(of, error));
  } finally {
    of.busy = false;
  }
}

/** @param {typeof onDone} done Called after each successful write. */
export function initEditor(done) {
  onDone = done;
  byId("editor-hex").addEventListener("change", switchFormat);
  byId("editor-cancel").addEventListener("click", () => dialog.close());
  byId("editor-key").addEventListener("input", () => {
    draft.seen = undefined;
    clearConflict();
  });
  byId("editor-form").addEventListener("submit", event => {
    event.preventDefault();
    void submit();
  });
}

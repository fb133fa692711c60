// Reads the flat keyspace as a tree whose folders end in "/". Paths are bytes, as in bytes.js.

/** @import { KeyValue, Range } from "./types.js" */

/** The rows that a folder shows at first, and adds on request. */
export const PAGE_ROWS = 50;
const KEYS_PER_REQUEST = 200;

/** @typedef {{ path: string, entry?: KeyValue, content?: Folder }} Row A key, or else a folder, which may be open. */
/** @typedef {{ path: string, rows: Row[], count: number, more: boolean }} Folder */

/**
 * The first key after all keys with this prefix. A prefix ends in "/" or is UTF-8, so its last byte is never 0xff.
 * A zero byte means no end.
 * @param {string} prefix
 */
export const after = prefix =>
  prefix ? prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1) : "\0";

/**
 * Reads a folder and the open folders in it. It skips over the keys of closed ones, however many they have.
 * @param {(request: object) => Promise<Range>} range @param {string} path
 * @param {Map<string, number>} open The number of rows to show of each open folder.
 * @returns {Promise<Folder>}
 */
export async function readFolder(range, path, open) {
  const rowsMax = open.get(path) ?? PAGE_ROWS;
  const request = { range_end: btoa(after(path)), limit: KEYS_PER_REQUEST, keys_only: true };
  const rows = /** @type {Row[]} */ ([]);
  let [start, count, more] = [path || "\0", 0, true];
  while (more && rows.length <= rowsMax) {
    const page = await range({ ...request, key: btoa(start) });
    count ||= Number(page.count ?? 0);
    more = page.more === true;
    for (const entry of page.kvs ?? []) {
      const key = atob(entry.key);
      if (key < start) continue;
      // A leading slash makes no folder of its own.
      const folder = key.slice(0, key.indexOf("/", path.length || 1) + 1);
      rows.push(folder ? { path: folder } : { path: key, entry });
      start = folder ? after(folder) : `${key}\0`;
    }
  }
  const shown = rows.slice(0, rowsMax);
  for (const row of shown) if (!row.entry && open.has(row.path)) row.content = await readFolder(range, row.path, open);
  return { path, rows: shown, count, more: rows.length > rowsMax };
}

/** The folders that contain a key. @param {string} key */
export const foldersOf = key => Array.from(key.matchAll(/\//g), ({ index }) => key.slice(0, index + 1));

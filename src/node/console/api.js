// The HTTP client. It contacts only the server that served the page: a node, or `synod up` or `synod console`, which
// forward requests to the nodes.

/** True if `synod up` served the page. */
export const IN_LAB = document.documentElement.hasAttribute("data-lab");
/** True if `synod console` served the page. */
export const IS_RELAYED = document.documentElement.hasAttribute("data-relay");
/** True if the server leads to every node, so that the user chooses the one to act as. */
export const HAS_CHOICE = IN_LAB || IS_RELAYED;

const READ_TIMEOUT_MS = 5000;
/** Longer than the 30 s within which a node answers. */
const WRITE_TIMEOUT_MS = 35_000;

/** The API token, or a user's session. It is never stored outside this variable. */
let token = "";
let user = "";

/** @param {string} value @param {string} name The user whose session it is. Empty for the API token. */
export function setToken(value, name = "") {
  [token, user] = [value, name];
}

export const hasToken = () => token !== "";
export const hasApiToken = () => hasToken() && user === "";

export class ApiError extends Error {
  /**
   * @param {string} message @param {number} status The HTTP status, or 0 if there was no response.
   * @param {string} code The API's error code, if it sent one.
   */
  constructor(message, status, code = "") {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** Returns null for a failed request, and rethrows anything else, which is a bug. @param {unknown} error */
export function ignoreFailure(error) {
  if (error instanceof ApiError) return null;
  throw error;
}

/** @param {number} node @param {string} path */
export const at = (node, path) => (HAS_CHOICE ? `/nodes/${node}${path}` : path);

/** The URL of a request in a node's name, which any other node refuses. @param {number} node @param {string} path */
export const asNode = (node, path) => `${at(node, path)}?node=${node}`;

/** @returns {never} */
export function noResponse() {
  throw new ApiError("The node did not respond.", 0);
}

/** @param {string} url @param {RequestInit} options */
export async function request(url, options) {
  const headers = new Headers(options.headers);
  const isLogin = url.endsWith("/auth/authenticate");
  if (token && !isLogin && !headers.has("Authorization")) headers.set("Authorization", `Bearer ${token}`);
  const response = await fetch(url, { ...options, headers, cache: "no-store" }).catch(noResponse);
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  // The etcd API has its own error format.
  const message = problem.detail || problem.title || problem.message || `The node responded with ${response.status}.`;
  throw new ApiError(message, response.status, problem.code);
}

/** @param {string} url @param {HeadersInit} headers @returns {Promise<any>} */
export async function get(url, headers = {}) {
  const response = await request(url, { headers, signal: AbortSignal.timeout(READ_TIMEOUT_MS) });
  return response.json().catch(noResponse);
}

/** @param {string} url @param {object} [body] @param {Record<string, string>} headers */
export const send = (url, body, headers = {}) =>
  request(url, {
    method: "POST",
    headers: { "Content-Type": "application/json", ...headers },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(WRITE_TIMEOUT_MS),
  });

/** @param {string} url @param {object} [body] @param {Record<string, string>} headers @returns {Promise<any>} */
export const post = async (url, body, headers = {}) => (await send(url, body, headers)).json().catch(noResponse);

/** True if a failed write may still take effect. @param {ApiError} error */
export const isUndecided = error => [0, 502, 504].includes(error.status);

/** Sends writes with an idempotency key, and reuses the key while the outcome of the same write is unknown. */
export class Writer {
  busy = false;
  #identity = "";
  #key = "";

  /** True if the last write got a final answer. */
  get decided() {
    return this.#identity === "";
  }

  /** @param {string} url @param {object} body @param {string} identity Equal for a retry of the same write. */
  async send(url, body, identity) {
    if (identity !== this.#identity) {
      // crypto.randomUUID is not available over plain HTTP.
      this.#key = crypto.getRandomValues(new Uint32Array(4)).join("-");
      this.#identity = identity;
    }
    this.busy = true;
    try {
      const result = await post(url, body, { "Idempotency-Key": this.#key });
      this.#identity = "";
      return result;
    } catch (error) {
      // A refused retry says nothing about the first attempt, so only a final answer frees the key.
      if (error instanceof ApiError && [400, 409, 422].includes(error.status)) this.#identity = "";
      throw error;
    } finally {
      this.busy = false;
    }
  }
}

/** A browser opens six connections to one server. Two loops use this many each, beside the ledger and the events. */
const PARALLEL_REQUESTS = 2;

/** @template T @param {T[]} items @param {(item: T) => Promise<unknown>} task */
export async function forEachLimited(items, task) {
  const queue = items.values();
  const worker = async () => {
    for (const item of queue) await task(item);
  };
  await Promise.all(Array.from({ length: PARALLEL_REQUESTS }, worker));
}

/** The shortest pause between two runs of a loop, however often it is woken. */
const PAUSE_MIN_MS = 150;

/**
 * Runs `task` for as long as the page is open. Returns a function that starts the next run early.
 * @param {number} intervalMs @param {() => Promise<void>} task
 */
export function repeat(intervalMs, task) {
  let wake = () => {};
  void (async () => {
    for (;;) {
      const woken = new Promise(resolve => (wake = () => resolve(null)));
      await task().catch(ignoreFailure).catch(reportError);
      await sleep(PAUSE_MIN_MS);
      await Promise.race([woken, sleep(intervalMs - PAUSE_MIN_MS)]);
    }
  })();
  return () => wake();
}

/** @param {number} ms */
const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));

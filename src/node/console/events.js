// Reads a node's server-sent events. EventSource cannot send an Authorization header, so this uses fetch.

import { noResponse, request } from "./api.js";

/** A node sends a keep-alive comment every 15 s. */
const SILENCE_MAX_MS = 40_000;

/** Splits only at line feeds: JSON text may contain U+2028 and U+2029. @param {string} block */
export function parseEvent(block) {
  /** @type {Map<string, string>} */
  const fields = new Map();
  for (const line of block.split("\n")) {
    const [, name = "", value = ""] = /^([^:]*):? ?(.*)$/s.exec(line) ?? [];
    fields.set(name, name === "data" && fields.has(name) ? `${fields.get(name)}\n${value}` : value);
  }
  return { id: fields.get("id"), name: fields.get("event"), data: fields.get("data") ?? "{}" };
}

export class EventStream {
  #url = "";
  #lastId = "";
  #abort = new AbortController();

  close() {
    this.#abort.abort();
  }

  /**
   * Returns or throws when the stream ends. The next call with the same URL resumes after the last event.
   * @param {string} url @param {(name: string, data: string) => void} handler
   */
  async follow(url, handler) {
    if (url !== this.#url) [this.#url, this.#lastId] = [url, ""];
    this.#abort = new AbortController();
    let timer = setTimeout(() => this.close(), SILENCE_MAX_MS);
    try {
      const headers = { Accept: "text/event-stream", ...(this.#lastId && { "Last-Event-ID": this.#lastId }) };
      const { body } = await request(url, { headers, signal: this.#abort.signal });
      const reader = (body ?? noResponse()).pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = ""; ;) {
        const { done, value } = await reader.read().catch(noResponse);
        if (done) return;
        clearTimeout(timer);
        timer = setTimeout(() => this.close(), SILENCE_MAX_MS);
        const blocks = (rest + value).split("\n\n");
        rest = blocks.pop() ?? "";
        for (const { id, name, data } of blocks.map(parseEvent)) {
          if (id) this.#lastId = id;
          if (name) handler(name, data);
        }
      }
    } finally {
      clearTimeout(timer);
      this.close();
    }
  }
}

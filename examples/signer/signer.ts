// Signs at most one message for each height, even if its host restarts, restores or clones it. See docs/applications/namespaces.md.
//
// It has no disk. A Synod counter holds the last height and the hash of its message, and is advanced before each signature.

import { createHash, createPrivateKey, createPublicKey, sign, type KeyObject } from "node:crypto";
import { createServer, request, type IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";

interface Counter {
  value: number;
  digest: string;
  note: string;
}

type Reply = [status: number, body: object];

/** What precedes the seed of an Ed25519 key in PKCS#8 (RFC 8410). */
const PKCS8_PREFIX = "302e020100300506032b657004220420";
const BODY_BYTES_MAX = 65_536;
const ATTEMPTS_MAX = 10;

const { values: options } = parseArgs({
  options: {
    "dstack-socket": { type: "string", default: "/var/run/dstack.sock" },
    sidecar: { type: "string", default: "http://127.0.0.1:2379" },
    port: { type: "string", default: "9000" },
  },
});

/** The guest agent gives every instance of this application the same key. */
async function deriveKey(): Promise<KeyObject> {
  const headers = { "content-type": "application/json" };
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request({ socketPath: options["dstack-socket"], path: "/GetKey", method: "POST", headers }, resolve)
      .on("error", reject)
      .end(JSON.stringify({ path: "signer" }));
  });
  if (response.statusCode !== 200) throw new Error(`the guest agent answered ${response.statusCode}`);
  const { key } = (await json(response)) as { key: string };
  return createPrivateKey({ key: Buffer.from(PKCS8_PREFIX + key, "hex"), format: "der", type: "pkcs8" });
}

/** Returns null for the one error that the caller expects, and throws for any other. */
async function counter(init: RequestInit, expectedError: string): Promise<Counter | null> {
  const response = await fetch(`${options.sidecar}/counters/signer`, init);
  const body = (await response.json()) as Counter & { code?: string; detail?: string };
  if (response.ok) return body;
  if (body.code === expectedError) return null;
  throw new Error(body.detail);
}

/** Whether this height belongs to the message with this digest. Of two clones, only one can advance the counter. */
async function claim(height: number, digest: string): Promise<boolean> {
  const note = height.toString(16).padStart(16, "0");
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const last = await counter({}, "no-counter");
    if (last && !/^0x[0-9a-f]{16}$/.test(last.note)) throw new Error("the counter's note is not a height");
    // A caller that lost the response may ask for the same signature again.
    if (last && height <= Number(last.note)) return height === Number(last.note) && digest === last.digest;
    const body = JSON.stringify({ expected: last?.value, expected_digest: last?.digest, digest, note });
    if (await counter({ method: last ? "POST" : "PUT", body }, "conflict")) return true;
  }
  throw new Error("other requests keep advancing the counter");
}

async function respond(key: KeyObject, incoming: IncomingMessage): Promise<Reply> {
  if (incoming.headers.origin !== undefined) return [403, { error: "web pages may not ask for signatures" }];
  const fits = Number(incoming.headers["content-length"]) <= BODY_BYTES_MAX;
  const body = fits && incoming.url === "/sign" ? await json(incoming).catch(() => null) : null;
  const { height, message } = (body ?? {}) as { height?: unknown; message?: unknown };
  if (typeof height !== "number" || !Number.isSafeInteger(height) || height < 0 || typeof message !== "string") {
    return [400, { error: 'POST /sign takes {"height": 1, "message": "text"}, in at most 64 KiB' }];
  }
  const payload = Buffer.from(`${height}:${message}`);
  if (!(await claim(height, `0x${createHash("sha256").update(payload).digest("hex")}`))) {
    return [409, { error: `height ${height} or a later one is already signed` }];
  }
  return [200, { height, signature: sign(null, payload, key).toString("hex") }];
}

async function main(): Promise<void> {
  const key = await deriveKey();
  const server = createServer(async (incoming, response) => {
    const [status, body] = await respond(key, incoming).catch(
      (why: unknown): Reply => [503, { error: `nothing was signed: ${String(why)}` }],
    );
    response.writeHead(status, { "content-type": "application/json" }).end(`${JSON.stringify(body)}\n`);
  });
  server.listen(Number(options.port), "127.0.0.1", () => {
    const publicKey = createPublicKey(key).export({ format: "der", type: "spki" }).subarray(-32).toString("hex");
    console.log(`signing as ${publicKey} on http://127.0.0.1:${options.port}`);
  });
}

void main();

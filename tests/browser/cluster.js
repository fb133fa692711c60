// Runs `synod up` on free ports in a temporary directory.

import { expect } from "@playwright/test";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));
const READY_WITHIN_MS = 60_000;

export class Cluster {
  directory = mkdtempSync(join(tmpdir(), "synod-browser-"));
  output = "";

  async start({ env = {}, args = [] } = {}) {
    this.port = Number(execFileSync(join(ROOT, "scripts/ports.py"), ["8"]));
    const ports = { "base-http-port": 0, "udp-port-base": 2, "rpc-port": 6, "multicast-port": 7 };
    const flags = Object.entries(ports).flatMap(([name, offset]) => [`--${name}`, String(this.port + offset)]);
    this.process = spawn(process.env.SYNOD_BINARY, ["up", "--data-dir", this.directory, ...flags, ...args], {
      env: { ...process.env, ...env },
    });
    this.exited = once(this.process, "exit");
    for (const stream of [this.process.stdout, this.process.stderr]) stream.on("data", data => (this.output += data));
    await this.printed(/^nodes /m);
  }

  async printed(pattern) {
    await expect.poll(() => this.output, { timeout: READY_WITHIN_MS, intervals: [50] }).toMatch(pattern);
    return pattern.exec(this.output);
  }

  /** The console of `synod up`, which shows all nodes. */
  async labUrl() {
    return (await this.printed(/^Console: (\S+)\n/m))[1];
  }

  url(node) {
    return `http://127.0.0.1:${this.port + node - 1}`;
  }

  /** Types a line at the prompt. */
  type(line) {
    this.process.stdin.write(`${line}\n`);
  }

  async get(node, path) {
    return (await fetch(this.url(node) + path)).json();
  }

  async post(node, path, body) {
    const response = await fetch(this.url(node) + path, { method: "POST", body: JSON.stringify(body) });
    const answer = await response.json();
    expect(response.ok, JSON.stringify(answer)).toBe(true);
    return answer;
  }

  /** Waits until every node serves under node 3, which takes over if another node won the first election. */
  async settled() {
    await expect(async () => {
      for (const node of [1, 2, 3]) {
        const expected = { phase: "serving", leader_token: 3, takes_writes: node === 3 };
        expect(await this.get(node, "/status")).toMatchObject(expected);
      }
    }).toPass({ timeout: READY_WITHIN_MS, intervals: [100] });
  }

  async stop() {
    this.process?.kill("SIGTERM");
    const [code] = (await this.exited) ?? [0];
    rmSync(this.directory, { recursive: true, force: true });
    expect(code, this.output).toBe(0);
  }
}

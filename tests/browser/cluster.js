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
    this.port = Number(execFileSync(join(ROOT, ".ci/ports.py"), ["8"]));
    const ports = { "base-http-port": 0, "udp-port-base": 2, "rpc-port": 6, "multicast-port": 7 };
    const flags = Object.entries(ports).flatMap(([name, offset]) => [`--${name}`, String(this.port + offset)]);
    this.process = spawn(process.env.SYNOD_BINARY, ["up", "--data-dir", this.directory, ...flags, ...args], {
      env: { ...process.env, ...env },
    });
    this.exited = once(this.process, "exit");
    for (const stream of [this.process.stdout, this.process.stderr]) stream.on("data", data => (this.output += data));
    await expect
      .poll(() => this.output, { timeout: READY_WITHIN_MS, intervals: [50] })
      .toMatch(/^(ready|nodes +start them)/m);
  }

  /** The console of `synod up`, which shows all nodes. */
  async labUrl() {
    const line = /^Console:?\s+(http\S+)/im;
    await expect.poll(() => this.output).toMatch(line);
    return line.exec(this.output)[1];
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

  /** Waits until every node serves under the same leader, and returns that leader. */
  async leader() {
    let leader;
    await expect(async () => {
      const statuses = await Promise.all([1, 2, 3].map(node => this.get(node, "/status")));
      leader = statuses.find(status => status.takes_writes)?.token_id;
      expect(statuses.map(status => [status.phase, status.leader_token])).toEqual(
        statuses.map(() => ["serving", leader]),
      );
    }).toPass({ timeout: READY_WITHIN_MS, intervals: [100] });
    return leader;
  }

  async stop() {
    this.process?.kill("SIGTERM");
    const [code] = (await this.exited) ?? [0];
    rmSync(this.directory, { recursive: true, force: true });
    expect(code, this.output).toBe(0);
  }
}

// The console of a deployed cluster, through `synod console`: signing in as a user, and the Admin view.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ROOT } from "./cluster.js";
import { capture, expect, expectHealth, goTo, test } from "./fixtures.js";

const MARKUP = "<img src=x>";
const PASSWORD = "pass word 0123";

/** Starts `synod console`, and returns its process and its address. */
async function startConsole(words, cwd) {
  const relay = spawn(process.env.SYNOD_BINARY, ["console", ...words], { cwd });
  const [line] = await once(relay.stdout, "data");
  return [relay, /^Console: (\S+)/.exec(line)[1]];
}

/** Deploys one simulated node, and starts `synod console` for it. */
const deployed = test.extend({
  // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern.
  site: async ({}, use) => {
    const cwd = mkdtempSync(join(tmpdir(), "synod-browser-"));
    const synod = (...words) => execFileSync(process.env.SYNOD_BINARY, words, { cwd });
    const read = name => readFileSync(join(cwd, "deploy", name), "utf8").trim();
    const port = Number(execFileSync(join(ROOT, "scripts/ports.py"), ["20"]));
    const options = `[backup]\nto = "${cwd}"\n`;
    writeFileSync(
      join(cwd, "deploy.toml"),
      `name = "synod"\nprovider = "simulator"\ndelay = "2s"\nport = ${port}\n[node.1]\nhost = 1\n${options}`,
    );
    let relay, url;
    try {
      synod("deploy", "--yes", "--timeout", "90s");
      const etcd = async (path, body) => {
        const headers = { Authorization: `Bearer ${read("api-token")}` };
        const sent = request(`https://127.0.0.1:${port + 1}/v3/${path}`, { method: "POST", headers, ca: read("ca.pem") });
        const [response] = await once(sent.end(JSON.stringify(body)), "response");
        expect(response.resume().statusCode, path).toBe(200);
      };
      [relay, url] = await startConsole(["--deployment", "deploy"], cwd);
      await use({ url, etcd });
    } finally {
      relay?.kill();
      synod("deploy", "--stop");
      rmSync(cwd, { recursive: true, force: true });
    }
  },
});

deployed.use({ failedRequests: [400, 401, 403] });

async function signIn(page, user, password) {
  if (!(await page.getByRole("dialog").isVisible())) await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("dialog").getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

deployed("users sign in to a deployed cluster, and root sees the users and backups", async ({ site, page, open }) => {
  const perm = { permType: "READWRITE", key: btoa("/shop/"), range_end: btoa("/shop0") };
  for (const name of ["root", MARKUP]) {
    await site.etcd("auth/user/add", { name, password: PASSWORD });
    await site.etcd("auth/role/add", { name });
    await site.etcd("auth/user/grant", { user: name, role: name });
  }
  await site.etcd("auth/role/grant", { name: MARKUP, perm });
  await site.etcd("kv/put", { key: btoa("/shop/lamp"), value: btoa("1") });
  await site.etcd("auth/enable", {});

  await open(`${site.url}#admin`);
  await expectHealth(page, "unreplicated");
  await expect(page.locator("#users-note")).toContainText("sign in");
  await signIn(page, MARKUP, "wrong");
  await expect(page.locator("#token-error")).toContainText("password is wrong");
  await signIn(page, MARKUP, PASSWORD);
  await goTo(page, "Keys");
  await expect(page.locator("#keys-note")).toContainText("Enter a prefix");
  await page.getByLabel("Prefix").fill("/shop/");
  await expect(page.locator("#keys li")).toContainText("lamp");

  await page.getByRole("button", { name: "Sign out" }).click();
  await signIn(page, "root", PASSWORD);
  await goTo(page, "Admin");
  await expect(page.locator("#users tr")).toHaveText([
    `${MARKUP}${MARKUP}read and write the prefix /shop/`,
    "rootrooteverything",
  ]);
  await expect(page.locator("#backups tr").first()).toContainText("up to entry");
  await expect(page.locator("#published")).toBeHidden();
  const volume = { app: "0x01", name: "data", holder: MARKUP, standbys: ["b"], size_bytes: 0, last_snapshot: null };
  await page.route("**/volumes", route => route.fulfill({ json: { volumes: [volume] } }));
  const copies = `${MARKUP} holderb standby`;
  await expect(page.locator("#volumes td")).toHaveText(["dataapp 0x01", "unknown", copies, /^0/, "none"]);
  const conditions = ["volume_not_served", "volume_bucket_stuck"];
  Object.assign(volume, { state: "blocked", copies: [{ name: "a", state: "blocked" }], conditions });
  await expect(page.locator("#volumes .pill.bad")).toHaveText("blocked");
  await expect(page.locator("#volumes .pill.warn")).toHaveText("bucket stuck");
  await capture(page, "admin");
  await goTo(page, "Attestation");
  await expect(page.getByRole("region", { name: "Node 1" })).toContainText("It refuses variables");
  const stored = () => JSON.stringify([localStorage.length, sessionStorage.length, document.cookie, location.search]);
  expect(await page.evaluate(stored)).toBe('[0,0,"",""]');
});

test.describe("a sale in the name of node 1", () => {
  test.use({ failedRequests: [0, 421, 502, 503] });

  async function fillInSale(page) {
    await expect(page.locator("#trader")).toHaveText("as node 1");
    await expect(page.locator("#balances .own")).toBeVisible();
    await page.getByLabel("Credits").fill("7");
    await page.getByLabel("With", { exact: true }).fill("3");
  }

  async function expectNoTrade(cluster) {
    const { open, trades } = await cluster.get(2, "/trades?consistency=local");
    expect([...open, ...trades]).toEqual([]);
  }

  test("fails while that node is frozen, until the user chooses another", async ({ cluster, page, open }) => {
    const [relay, url] = await startConsole(["--node", [1, 2, 3].map(node => cluster.url(node)).join()]);
    try {
      await open(`${url}#ledger`);
      await fillInSale(page);
      const paused = await fetch(`${await cluster.labUrl()}lab`, { method: "POST", body: '{"command":"pause 1"}' });
      expect(paused.ok).toBe(true);
      // The relay refuses the first attempt. The page itself refuses the second, once it has noticed.
      await page.getByRole("button", { name: "Send offer" }).click();
      await expect(page.locator("#traded")).toContainText("Nothing was sent");
      await expect(page.locator("#remedy")).toContainText("You act as node 1, which does not respond");
      await expect(page.locator("#trader")).toHaveText("as node 1");
      await page.getByRole("button", { name: "Send offer" }).click();
      await expect(page.locator("#traded")).toContainText("act as another node");
      await expectNoTrade(cluster);

      await page.getByLabel("Node to act as").selectOption("2");
      await expectHealth(page, "degraded");
      await expect(page.locator("#balances .own")).toBeVisible();
      await page.getByRole("button", { name: "Send offer" }).click();
      await expect(page.locator("#traded")).toContainText("Node 2 sold 7 credits to node 3");
    } finally {
      await page.close();
      relay.kill();
    }
  });

  test("is refused by the node to which a load balancer passes it", async ({ cluster, page, open }) => {
    await open(`${cluster.url(1)}/#ledger`);
    await fillInSale(page);
    await page.route("**/trades?node=*", async route => {
      const url = route.request().url().replace(cluster.url(1), cluster.url(2));
      const response = await fetch(url, { method: "POST", body: route.request().postData() });
      await route.fulfill({ status: response.status, json: await response.json() });
    });
    await page.getByRole("button", { name: "Send offer" }).click();
    await expect(page.locator("#traded")).toContainText("has reached node 2");
    await expectNoTrade(cluster);
  });
});

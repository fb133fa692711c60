// The console acts only as the node that the user chose, marks old data, and is green only if a node can be lost.

import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { ROOT } from "./cluster.js";
import { card, expect, expectHealth, experiment, goTo, test } from "./fixtures.js";

test.use({ failedRequests: [0, 401, 502, 503, 504] });

async function fillSale(page, credits, partner) {
  await page.getByLabel("Credits").fill(credits);
  await page.getByLabel("With", { exact: true }).fill(partner);
}

test("the page keeps its node through a crash and a reload, and sends nothing meanwhile", async ({
  page,
  cluster,
  open,
}) => {
  const writes = [];
  page.on("request", request => /\/(trades\?node=.*|increment\?.*)$/.test(request.url()) && writes.push(request.url()));
  await open(`${await cluster.labUrl()}#ledger`);
  await page.getByLabel("Node to act as").selectOption("2");
  await fillSale(page, "7", "3");
  await experiment(page, "Kill", 2);
  await expect(page.locator("#remedy")).toContainText("You act as node 2, which is stopped");
  await expect(page.locator("#accounts .stale")).toHaveText("Out of date");
  await page.getByRole("button", { name: "Send offer" }).click();
  await expect(page.locator("#traded")).toContainText("Nothing was sent: node 2 is stopped.");

  for (const node of [1, 3]) await experiment(page, "Kill", node);
  await expect(page.locator("#sentence")).toHaveText("No node is running.");
  await page.reload();
  await expect(page.getByLabel("Node to act as")).toHaveValue("2");
  await goTo(page, "Overview");
  await page.getByRole("button", { name: "Add 1" }).click();
  await expect(page.locator("#added")).toContainText("Nothing was sent: node 2 is stopped.");
  expect(await page.locator("#added").evaluate(it => it.scrollHeight - it.clientHeight), "hidden text").toBe(0);
  expect(writes).toEqual([]);

  for (const node of [1, 2, 3]) await experiment(page, "Start", node);
  await expectHealth(page, "healthy");
  await expect(page.locator("#added")).toBeEmpty();
});

test("an isolated node's data is marked, and its offer is followed through a restart", async ({
  page,
  cluster,
  open,
}) => {
  await open(`${await cluster.labUrl()}#ledger`);
  await expectHealth(page, "healthy");
  await expect(page.locator(".stale:not(:empty)")).toHaveCount(0);
  await experiment(page, "Isolate", 1);
  await fillSale(page, "4", "2");
  await page.keyboard.press("Enter");
  await expect(page.locator("#traded")).toContainText(/^Offer 1-1-\d+ is waiting/);
  await expect(page.locator("#remedy")).toContainText(/^Writes commit at the others.*You act as node 1, which has no quorum/);
  for (const panel of ["accounts", "pending", "past"]) await expect(page.locator(`#${panel} .stale`)).toBeVisible();
  await goTo(page, "Keys");
  await expect(page.locator("#key-list .stale")).toBeVisible();
  await goTo(page, "Overview");
  await page.getByRole("button", { name: "Add 1" }).click();
  await expect(page.locator("#added")).toContainText(/quorum/i);

  await experiment(page, "Kill", 1);
  await experiment(page, "Heal");
  await experiment(page, "Start", 1);
  await expectHealth(page, "healthy");
  await expect(page.locator("#added")).toBeEmpty();
  await goTo(page, "Ledger");
  await expect(page.locator("#traded")).toHaveText("Node 1 sold 4 credits to node 2.");
  await expect(page.locator(".stale:not(:empty)")).toHaveCount(0);
});

test("a stalled follower is named, also by the leader's own console", async ({ page, cluster, open }) => {
  await open(await cluster.labUrl());
  await expectHealth(page, "healthy");
  cluster.type("delay 5000 from 3 to 1");
  await expect(page.locator("#sentence")).toHaveText(/^Node 1 is stalled/);
  await expect(page.locator("#remedy")).toContainText("losing one more node would stop them");

  await open(cluster.url(3));
  await expect(async () => {
    await cluster.post(3, "/increment", { count: 1 });
    await expect(card(page, 1)).toHaveAttribute("data-role", "Stalled", { timeout: 500 });
  }).toPass({ timeout: 30_000 });
  await expectHealth(page, "degraded");
  cluster.type("heal");
  await expectHealth(page, "healthy");
});

test("cards show wallets, each click counts, and a trade is found among increments", async ({ page, cluster, open }) => {
  await cluster.post(2, "/trades", { type: "sell", with: 3, amount: 1, price: "4.20", note: "photovoltaic surplus" });
  await open(await cluster.labUrl());
  for (const node of [1, 2, 3]) {
    const { address } = await cluster.get(node, "/wallet-info");
    await expect(card(page, node)).toContainText(`Token ${node}, wallet${address}`);
    expect(await card(page, node).locator("code").evaluate(it => it.scrollWidth - it.clientWidth), "cut").toBe(0);
  }
  await page.getByRole("button", { name: "Add 1" }).click({ clickCount: 5 });
  await expect(page.locator("#count")).toHaveText("5");

  for (let count = 0; count < 200; count += 1) await cluster.post(3, "/increment", { count: 1 });
  await goTo(page, "Ledger");
  await expect(page.locator("#history-note")).toHaveText("the newest 100 of each kind");
  await expect(page.locator("#history tr")).toHaveCount(101);
  await page.getByLabel("Only trades").check();
  await expect(page.locator("#history tr")).toHaveText([/photovoltaic surplus/]);

  await page.setViewportSize({ width: 320, height: 700 });
  expect((await page.locator("#history bdi").boundingBox()).height, "the note has one line").toBeLessThan(24);
  const spare = await page.locator("nav a").evaluateAll(tabs =>
    tabs.map(tab => {
      const text = document.createRange();
      text.selectNodeContents(tab);
      return tab.clientWidth - text.getBoundingClientRect().width;
    }),
  );
  expect(Math.min(...spare), "the space around a tab's name").toBeGreaterThan(12);
});

test.describe(() => {
  test.use({ env: { SYNOD_HTTP_TOKEN: "console-test-token-0123456789abcdef" } });

  test("an experiment asks a user who is signed out to sign in", async ({ page, cluster, open }) => {
    await open(await cluster.labUrl());
    await experiment(page, "Kill", 1);
    await expect(page.locator("#lab-result")).toHaveText("Sign in, then try again.");
    await expect(page.getByRole("dialog")).toBeVisible();
  });
});

test("a verdict on recorded evidence from Intel's hardware is shown as verified", async ({ page, cluster, open }) => {
  const cwd = join(ROOT, "../shared/vectors/dstack-0.6");
  if (!existsSync(cwd)) console.log("SKIPPED verified display: ../shared is missing");
  test.skip(!existsSync(cwd));
  const command = `verify phala-0.6.1-mrconfig3-getquote.json --json --any-age --at 1795305600 --insecure-image
    --collateral collateral-20a06f-2026-11.json --policy phala-0.6.1-policy-by-hash.toml
    --report-data 542f67c04806f7ca5874dcc51e055204780ab99c01932f735e23eab980327e5b`;
  const result = spawnSync(process.env.SYNOD_BINARY, command.split(/\s+/), { cwd, encoding: "utf8" });
  expect(result.status, result.stderr).toBe(0);
  const { verdict, checks } = JSON.parse(result.stdout);
  // A node checks a nonce, so its verdicts have no remark about their age.
  const fresh = verdict.replace(", of unknown age", "");
  await page.route("**/members/*/verdict", route => route.fulfill({ json: { checks } }));
  await page.route("**/members", async route => {
    const { members } = await cluster.get(1, "/members");
    const json = { members: members.map(it => ({ ...it, evidence: { ...it.evidence, verdict: fresh } })) };
    await route.fulfill({ json });
  });
  await open(`${cluster.url(1)}/#attestation`);
  await expect(page.locator("#trust b")).toHaveText("VERIFIED");
  const member = page.locator(".member").first();
  await expect(member).toHaveAttribute("data-verdict", "VERIFIED");
  for (const link of ["Hardware", "Image", "Application"]) {
    await expect(member.locator(`[data-link="${link}"]`)).toHaveClass("ok");
  }
  await expect(member.locator('[data-link="Hardware"]')).toContainText("A genuine TDX platform signed the quote");
  await expect(member.locator('[data-link="NFT"]'), "the recording is of no node").toContainText("Not checked");
  await page.unrouteAll({ behavior: "wait" });
});

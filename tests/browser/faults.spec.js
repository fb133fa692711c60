// Crashes, partitions and a rejected member, through the console of `synod up`.

import { copyFileSync, readFileSync, renameSync } from "node:fs";
import { join } from "node:path";
import { Cluster } from "./cluster.js";
import { capture, card, expect, expectHealth, experiment, goTo, test } from "./fixtures.js";

test.use({ failedRequests: [502, 503, 504] });

const DELAY_MAX_MS = 60_000;

/** Opens the Timeline, and waits until every node records. */
async function openTimeline(page, open, cluster) {
  const recording = [1, 2, 3].map(node => page.waitForResponse(`**/nodes/${node}/trace?after=*`));
  await open(`${await cluster.labUrl()}#timeline`);
  await Promise.all(recording);
}

/** A node's counters of sent and received messages, without heartbeats. */
async function counters(cluster, node) {
  const { sent, received } = (await cluster.get(node, "/status")).frames;
  for (const counts of [sent, received]) delete counts.HEARTBEAT;
  return { send: sent, receive: received };
}

/** Adds the node's drawn messages to its earlier counters. Each carries the counter value that it produced. */
async function countArrows(page, node, before) {
  const drawn = await page
    .locator(`#canvas .message[data-node="${node}"][data-count]`)
    .evaluateAll(all => all.map(arrow => ({ ...arrow.dataset })));
  const total = structuredClone(before);
  for (const { event, kind, count } of drawn) {
    if (Number(count) > (before[event][kind] ?? 0)) total[event][kind] = (total[event][kind] ?? 0) + 1;
  }
  return total;
}

/** Checks the rules of ShiViz's parser and of its ModelGraph, and returns the events. */
function checkShiViz(file) {
  const [expression, delimiter, ...lines] = file.split("\n");
  expect(delimiter).toBe("");
  const matches = [...lines.join("\n").matchAll(new RegExp(expression, "gm"))];
  expect(matches.length * 2 + 1, "every line is parsed").toBe(lines.length);
  const hosts = {};
  return matches.map(({ groups: { event, host, clock: json } }) => {
    const clock = JSON.parse(json);
    const earlier = (hosts[host] ??= []);
    // A host counts from 1 in steps of 1. Other entries name existing events, and include those events' clocks.
    const expected = { ...earlier.at(-1) };
    for (const [other, count] of Object.entries(clock).filter(([name]) => name !== host)) {
      for (const [name, seen] of Object.entries(hosts[other][count - 1]))
        expected[name] = Math.max(expected[name] ?? 0, seen);
    }
    expect(clock, event).toEqual({ ...expected, [host]: earlier.length + 1 });
    earlier.push(clock);
    return { event, clock };
  });
}

test("a killed leader is replaced, the arrows match the counters, and a second crash loses the quorum", async ({
  page,
  cluster,
  open,
}) => {
  await openTimeline(page, open, cluster);
  await page.getByLabel("Joins").check();
  const [leader, ...survivors] = [3, 1, 2];
  const before = await Promise.all(survivors.map(node => counters(cluster, node)));
  await experiment(page, "Kill", leader);
  await expect(page.locator("#sentence")).toHaveText(
    new RegExp(`^Node ${leader} is not responding; 2 of 3 members are up`),
  );
  await expectHealth(page, "degraded");

  await expect(async () => {
    for (const [index, node] of survivors.entries()) {
      expect(await countArrows(page, node, before[index])).toEqual(await counters(cluster, node));
    }
  }).toPass({ timeout: 30_000 });
  for (const kind of ["BALLOT_REQUEST", "BALLOT", "COORDINATOR"]) {
    await expect(page.locator(`#canvas [data-kind="${kind}"] .arrow`).first()).toBeAttached();
  }
  for (const mark of ["failed", "elect", "leader"]) {
    await expect(page.locator(`#canvas .mark[data-event="${mark}"]`).first()).toBeAttached();
  }
  await page.getByLabel("Joins").uncheck();
  await capture(page, "election");

  await page.locator("#spacetime").getByRole("button", { name: "Pause" }).click();
  const shown = await page.locator("#canvas [data-key]").count();
  await page.locator("#canvas").press("Home");
  await expect(page.locator("#selection")).toContainText(/Node \d (marked|sent|received)/);
  const download = page.waitForEvent("download");
  await page.getByRole("button", { name: "Export for ShiViz" }).click();
  const events = checkShiViz(readFileSync(await (await download).path(), "utf8"));
  const ballot = events.findLast(({ event }) => event.startsWith("received BALLOT "));
  expect(Object.keys(ballot.clock)).toEqual(expect.arrayContaining(survivors.map(node => `node${node}`)));

  await goTo(page, "Overview");
  await expect(card(page, leader)).toHaveAttribute("data-role", "Stopped");
  await expect(page.locator("#failures")).toContainText(`Node ${leader} FAILED`);
  await expect(page.locator("#failures")).toContainText(`Node ${leader} is stopped`);
  await capture(page, "killed-leader");

  await experiment(page, "Kill", survivors[1]);
  await expect(page.locator("#sentence")).toHaveText("No quorum: no node can commit writes.");
  await expectHealth(page, "unavailable");
  await capture(page, "no-quorum");

  await goTo(page, "Timeline");
  await expect(page.locator("#canvas [data-key]"), "still paused").toHaveCount(shown);
  await page.getByRole("button", { name: "Resume" }).click();
  await expect(page.locator("#canvas [data-key]")).not.toHaveCount(shown);
  await experiment(page, "Start", survivors[1]);
  await experiment(page, "Start", leader);
  await expectHealth(page, "healthy");
});

test("a partition leaves the minority behind until it heals @gate", async ({ page, cluster, open }) => {
  await open(await cluster.labUrl());
  await expectHealth(page, "healthy");
  await experiment(page, "Isolate", 1);
  await expect(page.locator("#sentence")).toHaveText(/^Node 1 is cut off; 2 of 3 members are up/);
  await expect(card(page, 1)).toHaveAttribute("data-role", "No quorum");
  await expect(page.locator(".link.cut")).toHaveCount(2);
  await page.getByLabel("Node to act as").selectOption("2");
  await expect(page.locator("#count-source")).toHaveText("at node 2");
  await page.getByRole("button", { name: "Add 1" }).click();
  await expect(card(page, 2)).toContainText("counter 1");
  await expect(card(page, 1)).toContainText(/Lag[1-9].*counter 0/);
  await capture(page, "partition");

  await experiment(page, "Heal");
  await expect(card(page, 1)).toContainText("counter 1");
  await expectHealth(page, "healthy");
  await expect(page.locator("#failures")).toContainText("Node 1 is back");
});

test("a trade shows its vector clock, and why it was held back", async ({ page, cluster, open }) => {
  await openTimeline(page, open, cluster);
  const [seller, bystander, leader] = [1, 2, 3];
  // The longest delay, so that the offer cannot overtake the answer on a slow machine.
  await page.getByLabel("Command").fill(`delay ${DELAY_MAX_MS} from ${seller} to ${bystander}`);
  await page.keyboard.press("Enter");
  await expect(page.locator("#lab-faults")).toContainText(`${DELAY_MAX_MS} ms from ${seller} to ${bystander}`);
  // The result appears only once the nodes have applied the delay.
  await expect(page.locator("#lab-result")).toContainText("The network delays packets");
  const { trade } = await cluster.post(seller, "/trades", { type: "sell", with: leader, amount: 10 });
  await page.getByRole("button", { name: `Trade ${trade.id} delivered late` }).click();
  const selection = page.locator("#selection");
  await expect(selection).toContainText(
    new RegExp(`Node ${bystander} held back TRADE_CONFIRM for .*message 1 of node ${seller}`),
  );
  const ticks = nodes => [1, 2, 3].map(node => (nodes.includes(node) ? "1" : "0"));
  const cells = name => selection.getByRole("row", { name }).getByRole("cell");
  await expect(cells("TRADE_REQUEST")).toHaveText(ticks([seller]));
  await expect(cells("TRADE_CONFIRM")).toHaveText(ticks([seller, leader]));
  await expect(cells(`Node ${bystander} had`)).toHaveText(ticks([]));
  await expect(page.locator('[data-event="send"][data-kind="TRADE_REQUEST"] .lost').first()).toBeAttached();
  await capture(page, "held-back");
});

test("a member that boots another OS image is rejected, and is listed first", async ({ page, cluster, open }) => {
  // The same seed gives the same keys and ids, so only the image differs.
  const older = new Cluster();
  try {
    copyFileSync(join(cluster.directory, "simulator.seed"), join(older.directory, "simulator.seed"));
    await older.start({ args: ["--no-nodes", "--dstack-version", "0.5"] });
    await open(await cluster.labUrl());
    await experiment(page, "Kill", 2);
    await expect(card(page, 2)).toHaveAttribute("data-role", "Stopped");
    renameSync(join(older.directory, "agents/2.sock"), join(cluster.directory, "agents/2.sock"));
    await experiment(page, "Start", 2);
    await expect(page.locator("#sentence")).toHaveText(/^Node 2 is rejected; 2 of 3 members are up/);
    await expect(card(page, 2)).toHaveAttribute("data-role", "Rejected");
    await capture(page, "rejected");

    await goTo(page, "Attestation");
    const first = page.locator(".member").first();
    await expect(first).toContainText(/^Node 2.*REFUSED/);
    await expect(first.locator('[data-link="Image"] .check').first()).toContainText(/failed.*expected.*found/);
    await expect(first.locator('[data-outcome="failed"]').first()).toBeVisible();
    await capture(page, "rejected-attestation");
  } finally {
    await older.stop();
  }
});

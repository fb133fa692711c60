// A healthy cluster, through the console of one node. These tests stop no node, so they share a cluster.

import { Cluster } from "./cluster.js";
import { capture, card, expect, expectHealth, goTo, test } from "./fixtures.js";

/** The sum of the browser's layout shift scores. Up to 0.1 counts as good (web.dev/cls). */
const LAYOUT_SHIFT_MAX = 0.01;

let cluster;

test.beforeAll(async () => {
  cluster = new Cluster();
  await cluster.start();
  await cluster.settled();
});
test.afterAll(() => cluster.stop());

/** Serves the node's own response, with changes. */
const alter = (page, path, change) =>
  page.route(`**${path}`, async route => route.fulfill({ json: change(await cluster.get(1, path)) }));

test("the overview shows a healthy cluster, and writes made through another node @gate", async ({ page, open }) => {
  await open(await cluster.labUrl());
  await expect(page.locator("#sentence")).toHaveText(/^All 3 members are up, and node \d leads\.$/);
  await expectHealth(page, "healthy");
  await expect(page).toHaveTitle(/^SIMULATED/);
  await expect(page.locator('.node[data-role="Leader"]')).toHaveCount(1);
  await expect(page.locator('.node[data-role="Follower"]').first()).toContainText(
    /Lag\d+ entr.*Heartbeat.* ago.*SIMULATED/,
  );
  await expect(page.locator("#elections li").first()).toContainText(/Term \d+: node \d elected0x[0-9a-f]{64}block \d+/);
  await expect(page.locator("#writes b")).toHaveText("0");
  await expect(page.locator("#lab")).toBeVisible();

  await page.evaluate(() => {
    window.shift = 0;
    new PerformanceObserver(list => {
      for (const entry of list.getEntries()) {
        const outsideFeeds = entry.sources.some(({ node }) => !node?.parentElement?.closest(".feed, .chart"));
        if (outsideFeeds) window.shift += entry.value;
      }
    }).observe({ type: "layout-shift" });
  });
  await cluster.post(2, "/trades", { type: "sell", with: 3, amount: 2.5, price: "4.20", note: "January" });
  const { new_value: value } = await cluster.post(2, "/increment?forward=true", { count: 41 });
  await expect(page.locator("#count")).toHaveText(String(value));
  await expect(page.locator("#recent-trades")).toContainText("Node 2 sold 2.5 credits to node 3 at 4.20.");
  await expect(page.locator("#writes rect").first()).toBeVisible();
  await expect(page.locator("#latency b")).toHaveText(/^[\d.]+ m?s$/);
  expect(await page.evaluate(() => window.shift)).toBeLessThan(LAYOUT_SHIFT_MAX);
  expect(await page.evaluate(() => document.documentElement.scrollHeight), "fits without scrolling").toBe(720);
  await capture(page, "healthy");
});

test("the keyboard reaches the controls, and each has a name", async ({ page, open }) => {
  const tabTo = async target => {
    for (let presses = 0; presses < 40; presses++) {
      await page.keyboard.press("Tab");
      if (await target.evaluate(element => element === document.activeElement)) return;
    }
    throw new Error(`Tab does not reach ${target}`);
  };
  await open(cluster.url(1));
  await expectHealth(page, "healthy");
  await expect(page.locator("#lab")).toHaveCount(0);
  await tabTo(page.getByRole("button", { name: "Add 1" }));
  await page.keyboard.press("Enter");
  await expect(page.locator("#added")).toHaveText(/^Committed \d+ in log entry \d+\.$/);

  await tabTo(page.getByRole("link", { name: "Attestation" }));
  await page.keyboard.press("Enter");
  const application = page.getByRole("region", { name: "Node 2" }).locator('[data-link="Application"]');
  await expect(application).toContainText("It runs an allowed compose file");
  await expect(page.locator("#members .ok"), "simulated evidence is never green").toHaveCount(0);
  await expect(page.getByRole("region", { name: "Node 2" })).toContainText("Its host can set its variables");
  await capture(page, "attestation");
  await tabTo(application.locator("summary"));
  await page.keyboard.press("Enter");
  await expect(application.getByText("Compose hash", { exact: true })).toBeVisible();
  await expect(application).not.toContainText(/[0-9a-f]{64}/);
  await page.getByLabel("Show full hex values").check();
  await expect(application).toContainText(/[0-9a-f]{64}/);

  for (const view of ["Overview", "Timeline", "Attestation", "Ledger", "Keys"]) {
    await goTo(page, view);
    await expect(page.locator(`#view-${view.toLowerCase()}`)).toBeVisible();
    const tree = await page.locator("body").ariaSnapshot();
    expect(tree).not.toMatch(/- (button|textbox|combobox|checkbox|link|region)(:|$| \[)/m);
  }

  await page.setViewportSize({ width: 360, height: 500 });
  await page.evaluate(() => scrollTo(0, document.documentElement.scrollHeight));
  await expect(page.locator("#trust b")).toHaveText("SIMULATED");
  await expect(page.locator("#trust b")).toBeInViewport();
  await page.getByRole("button", { name: "light and dark theme" }).click();
  await page.reload();
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
});

test("the trade form takes what people type, and a note stays text @gate", async ({ page, open }) => {
  const note = `="<img src=x onerror=alert(1)>" 🌞 \u202e`.padEnd(250, "W");
  // A node records only from the console's first request for its trace.
  const recording = page.waitForResponse("**/trace?after=*");
  await open(`${cluster.url(1)}/#ledger`);
  await recording;
  await expectHealth(page, "healthy");
  await page.getByLabel("Credits").fill("1,000");
  await page.keyboard.press("Enter");
  await expect(page.locator("#traded")).toHaveText('"1,000" is ambiguous. Enter 1000 or 1.');
  await expect(page.getByLabel("Credits")).toHaveAttribute("aria-invalid", "true");

  await page.getByLabel("Credits").fill(" 1,5 ");
  await page.getByLabel("With", { exact: true }).fill("Node 2");
  await page.getByLabel("Note").fill("é".repeat(129));
  await page.keyboard.press("Enter");
  await expect(page.locator("#traded")).toContainText("Shorten the note");
  await page.getByLabel("Total price").fill(",5");
  await page.getByLabel("Note").fill(note);
  await page.keyboard.press("Enter");
  await expect(page.locator("#traded")).toHaveText(`Node 1 sold 1.5 credits to node 2 at 0.50. Note: ${note}`);
  await expect(page.locator("#history tr").first()).toContainText(`1.5 credits0.50${note}settled`);
  await expect(page.locator("#balances .own")).toContainText("98.5");
  await expect(page.locator("img")).toHaveCount(0);
  await expect(page.locator("#history tr").first().locator("td").last()).toBeInViewport({ ratio: 0.9 });
  await capture(page, "ledger");

  await goTo(page, "Timeline");
  await expect(page.locator('[data-event="send"][data-kind="TRADE_REQUEST"] .unseen').first()).toBeAttached();
  await expect(page.locator('[data-event="receive"][data-kind="TRADE_CONFIRM"]').first()).toBeAttached();
  await expect(page.locator('#canvas [data-node]:not([data-node="1"])')).toHaveCount(0);
  await capture(page, "own-timeline");
});

test("a double click or a repeated Enter makes one offer", async ({ page, open }) => {
  const writes = [];
  page.on("request", request => request.method() === "POST" && writes.push(new URL(request.url()).pathname));
  /** The second click comes after the first write has finished. */
  const doubleClick = async (name, output, done) => {
    await page.getByRole("button", { name }).click();
    await expect(page.locator(output)).toContainText(done);
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    await expect(page.locator(output)).toContainText(done);
  };
  await open(cluster.url(2));
  await expectHealth(page, "healthy");
  await goTo(page, "Ledger");
  await page.getByLabel("Credits").fill("1");
  await page.getByLabel("With", { exact: true }).fill("3");
  await doubleClick("Send offer", "#traded", "Node 2 sold 1 credit");
  await page.keyboard.press("Enter");
  await expect(page.locator("#traded")).toContainText("Enter the credits");
  expect(writes).toEqual(["/trades"]);
});

test("amounts, prices and partners are parsed leniently, or refused with a reason", async ({ page, open }) => {
  await open(cluster.url(1));
  const parse = (name, text) =>
    page.evaluate(
      async ([parser, typed]) => {
        const members = [1, 2].map(id => ({ token_id: id, name: id === 2 ? "Solar" : "" }));
        try {
          return String((await import("/console/input.js"))[parser](typed, members, 1));
        } catch (error) {
          return error.message;
        }
      },
      [name, text],
    );
  const cases = {
    parseAmount: [
      [" 2.5 ", /^2\.5$/],
      ["１,５ kWh", /^1\.5$/],
      ["3. credits", /^3$/],
      ["0,125", /^0\.125$/],
      ["1.125", /^1\.125$/],
      ["1.50000", /^1\.500$/],
      ["1.0001", /at most 3 decimals/],
      ["0.0", /above 0/],
      ["-1", /positive number/],
      ["1e3", /positive number/],
      ["10³", /positive number/],
      ["", /positive number/],
    ],
    parsePrice: [
      [" ", /^undefined$/],
      ["4,2", /^4\.2$/],
      ["4.200", /ambiguous\. Enter 4200 or 4\.2\.$/],
      ["4.205", /ambiguous\. Enter 4205 or 4\.2050\.$/],
      ["4.2050", /^4\.2050$/],
      ["0,0275", /^0\.0275$/],
      ["0.0000000001", /at most 9 decimals/],
      ["$4", /without a currency/],
    ],
    parsePartner: [
      ["#2", /^2$/],
      [" solar", /^2$/],
      ["node1", /itself/],
      ["7", /does not name a member\. Enter node 2/],
      ["", /^Enter node 2/],
    ],
  };
  for (const [name, rows] of Object.entries(cases)) {
    for (const [text, expected] of rows) expect(await parse(name, text), `${name}("${text}")`).toMatch(expected);
  }
});

test.describe(() => {
  test.use({ failedRequests: [400, 409, 504] });

  test("a failed offer is explained without API terms, and is not retried as another node", async ({ page, open }) => {
    const send = async (credits, note = "") => {
      await page.getByLabel("Credits").fill(credits);
      await page.getByLabel("Note").fill(note);
      await page.keyboard.press("Enter");
    };
    const result = page.locator("#traded");
    await open(`${await cluster.labUrl()}#ledger`);
    await expectHealth(page, "healthy");
    await page.getByLabel("With", { exact: true }).fill("3");
    await send("1", "a\u2028b");
    await expect(result).toContainText(/note/i);
    await expect(result).not.toContainText("{");
    await send("5000");
    await expect(result).toHaveText(/^Cannot sell 5000 credits.* pending trades\.$/);

    await page.route("**/nodes/1/trades?node=1", route => route.fulfill({ status: 504, json: {} }));
    await send("1");
    await expect(result).toContainText("outcome is unknown");
    await page.getByLabel("Node to act as").selectOption("2");
    await expect(page.locator("#trader")).toHaveText("as node 2");
    await send("1");
    await expect(result).toContainText("Nothing was sent: node 1's offer may still settle");
    await expect(page.getByLabel("Credits")).toBeEmpty();
    await send("2");
    await expect(result).toHaveText("Node 2 sold 2 credits to node 3.");
  });
});

test.describe(() => {
  test.use({ failedRequests: [0] });

  test("an increment whose response was lost counts once", async ({ page, open }) => {
    await open(cluster.url(1));
    await expectHealth(page, "healthy");
    const before = (await cluster.get(1, "/counter?consistency=linearizable")).value;
    await page.route("**/increment*", route => route.fetch().then(() => route.abort()), { times: 1 });
    await page.getByRole("button", { name: "Add 1" }).click();
    await expect(page.locator("#added")).toContainText("outcome is unknown");
    await page.getByRole("button", { name: "Add 1" }).click();
    await expect(page.locator("#added")).toContainText(`Committed ${before + 1} `);
  });
});

test("states that a local cluster cannot reach are shown too", async ({ page, open }) => {
  const text = "a\u2028b\u2029<b>c</b>";
  let verdict = "VERIFIED, almost: no check failed";
  let status = { term: 0, log_terms: [] };
  await alter(page, "/status", real => ({ ...real, ...status }));
  await alter(page, "/members", ({ members }) => ({
    members: members.map(member => ({ ...member, evidence: { ...member.evidence, verdict } })),
  }));
  const body = `event: line\ndata: ${JSON.stringify({ text })}\n\n`;
  await page.route("**/events", route => route.fulfill({ contentType: "text/event-stream", body }), { times: 1 });
  await open(cluster.url(1));
  await expect(card(page, 2)).toContainText("PENDING");
  await expect(page.locator("#trust b")).toHaveText("NOT VERIFIED");
  await expect(page.locator("#elections li")).toHaveCount(0);

  [verdict, status] = ["VERIFIED: no check failed", { term: 1, log_terms: [], recoveries: 2 }];
  await expect(page.locator("#trust b")).toHaveText("VERIFIED");
  await expect(page.locator("#elections")).toHaveText("Term 1 has not started in the log yet");
  await expect(page.locator("#failures")).toContainText("Owners accepted a loss of data 2 times.");
  status = { term: 3, log_terms: [1, 3].map(term => ({ term, leader: 3, tx: "0x", block: term, voted_muted: [] })) };
  await expect(page.locator("#elections li")).toHaveText([/^Term 3: node 3/, /^Term 2: nobody/, /^Term 1/]);
  await goTo(page, "Timeline");
  await expect(page.locator("#lines li").last()).toContainText(text);
  await page.unrouteAll({ behavior: "wait" });
});

test.describe(() => {
  test.use({ failedRequests: [503] });

  test("the console claims no more than it knows", async ({ page, open }) => {
    let peerState = "SUSPECTED";
    await alter(page, "/members", ({ members }) => ({
      members: members.map(member => ({
        ...member,
        state: member.state === "SELF" ? "SELF" : peerState,
        evidence: { ...member.evidence, verdict: "VERIFIED: no check failed" },
      })),
    }));
    await alter(page, "/status", real => ({ ...real, leader_token: 1 }));
    await open(cluster.url(1));
    await expect(page.locator("#remedy")).toContainText("writes may have stopped");

    peerState = "ALIVE";
    await expectHealth(page, "healthy");
    await expect(page.locator("#trust b")).toHaveText("VERIFIED");
    await page.route("**/status", route => route.fulfill({ status: 503 }));
    await expectHealth(page, "unreachable");
    await expect(page.locator("#trust b")).toHaveText("NOT VERIFIED");
    await page.unrouteAll({ behavior: "wait" });
  });
});

test("the content security policy blocks inline script, and the tests notice", async ({ page, open, problems }) => {
  await open(cluster.url(1));
  await page.evaluate(() => setTimeout(() => document.body.insertAdjacentHTML("beforeend", "<script></script>")));
  await expect.poll(() => problems.join().includes("TrustedHTML") && problems.length).toBe(2);
  problems.length = 0;
});

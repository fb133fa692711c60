// What an operator does at the console of one node: sign in, answer offers, and find the other nodes when it is down.

import { capture, expect, expectHealth, goTo, test } from "./fixtures.js";

const TOKEN = "console-test-token-0123456789abcdef";

test.describe(() => {
  // The offers must outlast the screenshots.
  test.use({ env: { SYNOD_TRADES: "ask", SYNOD_OFFER_TTL: "600" }, failedRequests: [0, 503] });

  test("offers are accepted and rejected, and an unreachable node links to the others", async ({
    page,
    cluster,
    open,
  }) => {
    await open(`${cluster.url(1)}/#ledger`);
    await cluster.post(2, "/trades", {
      type: "sell",
      with: 1,
      amount: 12,
      price: "3.60",
      note: "roof, March",
      wait: false,
    });
    await cluster.post(3, "/trades", { type: "buy", with: 1, amount: 40, wait: false });
    const offer = text => page.locator("#open li", { hasText: text });
    await expect(page.getByRole("button", { name: "Accept" })).toHaveCount(2);
    await capture(page, "offers");
    await offer("Node 2 offers to sell 12 credits").getByRole("button", { name: "Accept" }).click();
    await expect(page.locator("#history")).toContainText("12 credits3.60roof, Marchsettled");
    await offer("Node 3 offers to buy 40 credits").getByRole("button", { name: "Reject" }).press("Enter");
    await expect(page.locator("#history tr").first()).toContainText(/40 creditsrejected$/);
    await expect(page.locator("#open")).toBeFocused();
    await expect(page.locator("#balances .own")).toContainText("112");
    await expect(page.locator("#open li")).toHaveCount(0);
    await capture(page, "accepted");

    await goTo(page, "Overview");
    cluster.type("kill 1");
    await expectHealth(page, "unreachable");
    await expect(page.locator("#sentence")).toContainText("Node 1 has been unreachable");
    for (const node of [2, 3]) {
      await expect(page.getByRole("link", { name: `Open node ${node}` })).toHaveAttribute(
        "href",
        `${cluster.url(node)}/`,
      );
    }
    await capture(page, "unreachable");
    cluster.type("start 1");
    await expectHealth(page, "healthy");
  });
});

test.describe(() => {
  test.use({ env: { SYNOD_HTTP_TOKEN: TOKEN }, failedRequests: [401] });

  test("an operator signs in with the API token, which is never stored", async ({ page, cluster, open }) => {
    // On loopback a node needs the token only for writes. Elsewhere it also refuses these reads.
    await page.route(/\/(balances|trades|log|trace|events)(\?|$)/, route =>
      route.request().headers().authorization === `Bearer ${TOKEN}`
        ? route.continue()
        : route.fulfill({ status: 401, json: {} }),
    );
    await open(cluster.url(1));
    await expectHealth(page, "healthy");
    await expect(page.locator("body")).toHaveClass("locked");
    await page.getByRole("button", { name: "Add 1" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("API token").fill(`${TOKEN}x`);
    await page.keyboard.press("Enter");
    await expect(dialog).toContainText("This is not the node's API token.");
    await capture(page, "sign-in");

    await dialog.getByLabel("API token").fill(` ${TOKEN} `);
    await page.keyboard.press("Enter");
    await expect(dialog).toBeHidden();
    await page.getByRole("button", { name: "Add 1" }).click();
    await expect(page.locator("#added")).toContainText("Committed 1 ");
    await goTo(page, "Ledger");
    await expect(page.locator("#balances li")).toHaveCount(3);
    const stored = () =>
      JSON.stringify([
        localStorage,
        sessionStorage,
        document.cookie,
        location.href,
        document.querySelector("#token").value,
      ]);
    expect(await page.evaluate(stored)).not.toContain(TOKEN);

    await page.getByRole("button", { name: "Sign out" }).click();
    await expect(page.locator("body")).toHaveClass("locked");
    await expect(page.locator("#balances li")).toHaveCount(0);
  });
});

// The key browser, in the console of `synod up` and in that of a node with an API token.

import { capture, expect, goTo, test } from "./fixtures.js";

const TOKEN = "console-test-token-0123456789abcdef";
const MARKUP = "<img src=x onerror=alert(1)>";

const base64 = bytes => Buffer.from(bytes).toString("base64");
const entry = (key, value, lease) => ({ key: base64(key), value: base64(value), lease });
const select = (page, key) => page.locator("#keys").getByRole("button", { name: key }).click();

test("keys are filtered, paged and kept current, and any bytes stay text", async ({ page, cluster, open }) => {
  const put = (...fields) => cluster.post(1, "/v3/kv/put", entry(...fields));
  const [rows, detail] = [page.locator("#keys li"), page.locator("#key-value")];
  await open(await cluster.labUrl());
  await goTo(page, "Keys");
  await expect(page.locator("#keys-note")).toContainText("The store is empty");

  const jobs = Array.from({ length: 60 }, (_, index) => ({ request_put: entry(`/jobs/${100 + index}`, "") }));
  await cluster.post(1, "/v3/kv/txn", { success: jobs });
  await cluster.post(1, "/v3/lease/grant", { ID: 0xabc, TTL: 600 });
  await put(`/app/${MARKUP}`, `${MARKUP}\u202e`);
  await put(Buffer.from("/app/binary\xff", "latin1"), [0, 0x41, 0xff]);
  await put("/app/huge", "€".repeat(400_000));
  await put("/app/settings", "old");
  await expect(page.locator("#keys-place")).toHaveText("1–50 of 64");
  await page.getByRole("button", { name: "Next" }).click();
  await expect(page.locator("#keys-place")).toHaveText("51–64 of 64");
  await expect(rows.first()).toContainText("/jobs/146");
  await page.getByLabel("Prefix").fill("/app/");
  await expect(rows).toHaveCount(4);

  await select(page, MARKUP);
  await expect(detail.locator("pre")).toHaveText(`${MARKUP}\\u{202e}`);
  await select(page, "/app/binary\\xff");
  await expect(detail.locator("pre")).toHaveText("0000 00 41 ff .A.");
  await select(page, "/app/huge");
  await expect(detail).toContainText("Showing the first 16 384 bytes");
  await expect(detail.locator("pre")).toHaveText(/^€{5461}$/);

  await select(page, "/app/settings");
  await expect(detail.locator("pre")).toHaveText("old");
  await put("/app/settings", JSON.stringify({ colour: "blue", replicas: 3 }, null, 2), 0xabc);
  await expect(detail).toContainText(/Version2.*Leaseabc, \d+ min left.*"blue"/s);
  await capture(page, "keys");
  await page.getByRole("button", { name: "Older version" }).click();
  await expect(detail.locator("pre")).toHaveText("old");
  await page.getByRole("button", { name: "Latest" }).click();
  await cluster.post(1, "/v3/lease/revoke", { ID: 0xabc });
  await expect(detail).toContainText("This key has been deleted.");
  await page.getByLabel("Prefix").fill("/nothing");
  await expect(page.locator("#keys-note")).toHaveText("No key starts with this prefix.");
});

test.describe(() => {
  test.use({ env: { SYNOD_HTTP_TOKEN: TOKEN }, failedRequests: [400, 401, 403, 412] });

  test("keys need the API token, and each refusal says what to do", async ({ page, cluster, open }) => {
    const note = page.locator("#keys-note");
    const headers = { Authorization: `Bearer ${TOKEN}` };
    await fetch(`${cluster.url(1)}/v3/kv/put`, { method: "POST", headers, body: JSON.stringify(entry("secret", "1")) });
    await open(`${cluster.url(1)}/#keys`);
    await expect(note).toHaveText("Sign in to see the keys.");
    await capture(page, "keys-locked");
    await page.getByRole("button", { name: "Sign in" }).click();
    await page.getByLabel("API token").fill(TOKEN);
    await page.keyboard.press("Enter");
    await expect(page.locator("#keys li")).toContainText("secret");

    // A new cluster on loopback gives neither of these refusals.
    for (const [status, message, advice] of [
      [412, "synod: the key-value store needs feature level 2", "synod upgrade"],
      [403, "the etcd API needs TLS that ends inside the node", "--http-tls cluster"],
    ]) {
      await page.route("**/v3/kv/range", route => route.fulfill({ status, json: { message } }));
      await expect(note).toContainText(advice);
    }
  });
});

// The key browser, in the console of `synod up` and in that of a node with an API token.

import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { capture, expect, goTo, test } from "./fixtures.js";

const TOKEN = "console-test-token-0123456789abcdef";
const EXIT_SIMULATED = 3;
const MARKUP = "<img src=x onerror=alert(1)>";

const base64 = bytes => Buffer.from(bytes).toString("base64");
const entry = (key, value, lease) => ({ key: base64(key), value: base64(value), lease });
const select = (page, key) => page.locator("#keys").getByRole("button", { name: key }).click();

test("keys form a tree that is filtered, paged and kept current, and any bytes stay text", async ({ page, cluster, open }) => {
  const put = (...fields) => cluster.post(1, "/v3/kv/put", entry(...fields));
  const [rows, detail] = [page.locator("#keys li"), page.locator("#key-value")];
  await open(await cluster.labUrl());
  await goTo(page, "Keys");
  await expect(page.locator("#keys-note")).toContainText("The store is empty");

  const jobs = Array.from({ length: 240 }, (_, index) => ({ request_put: entry(`/jobs/${100 + index}`, "") }));
  for (const success of [jobs.slice(0, 120), jobs.slice(120)]) await cluster.post(1, "/v3/kv/txn", { success });
  await cluster.post(1, "/v3/lease/grant", { ID: 0xabc, TTL: 600 });
  await put(`/app/${MARKUP}`, `${MARKUP}\u202e`);
  await put(Buffer.from("/app/binary\xff", "latin1"), [0, 0x41, 0xff]);
  await put("/app/huge", "€".repeat(400_000));
  await put("/app/settings", "old");
  await put("top", "");
  await expect(rows.locator("code")).toHaveText(["/app/", "/jobs/", "top"]);
  await select(page, "/jobs/");
  await expect(rows.nth(1)).toContainText("240 keys");
  await expect(rows.nth(1).locator("[data-entry]")).toHaveCount(50);
  await select(page, "Show more");
  await expect(rows.nth(1).locator("[data-entry]").last()).toContainText("199");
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
  await page.getByLabel("Prefix").fill("");
  await page.getByRole("button", { name: "/app/", exact: true }).click();
  await expect(rows.first()).toContainText("4 keys");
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
  test.use({ args: ["--apps=1"], env: { SYNOD_APP_RATE: "100" }, failedRequests: [0] });

  test("an edit keeps other changes, bytes and leases, and a key has a receipt", async ({ page, cluster, open }) => {
    const put = (...fields) => cluster.post(2, "/v3/kv/put", entry(...fields));
    const stored = async key => (await cluster.post(2, "/v3/kv/range", { key: base64(key) })).kvs?.[0];
    const [editor, value] = [page.locator("#editor"), page.locator("#editor-value")];
    const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
    const finish = async name => {
      await press(name, editor);
      await expect(editor).toBeHidden();
    };
    await open(await cluster.labUrl());
    await expect(page.locator("#writes b")).toHaveText("0");
    await cluster.post(1, "/v3/lease/grant", { ID: 7, TTL: 600 });
    await put("/app/colour", "red", 7);
    const watch = await fetch(`${cluster.url(2)}/v3/watch`, { method: "POST", body: '{"create_request":{"key":"YQ=="}}' });
    await expect(page.locator("#writes rect").first()).toBeVisible();
    await expect(page.locator("#usage b")).toHaveText(["1", "1", "1", "0", /^[\d.]+ ETH$/, /old|none yet/]);
    await watch.body.cancel();

    await goTo(page, "Keys");
    await press("New key");
    await editor.getByLabel("Key").fill("/app/colour");
    await value.fill("grün");
    await press("Save");
    await expect(editor).toContainText(/exists already.*red/s);
    await put("/app/colour", "blue", 7);
    await press("Overwrite");
    await expect(editor).toContainText(/has changed meanwhile.*blue/s);
    await capture(page, "keys-conflict");
    await finish("Overwrite");
    expect(await stored("/app/colour")).toMatchObject({ value: base64("grün"), lease: "7", version: "3" });

    const [download] = await Promise.all([page.waitForEvent("download"), press("Receipt")]);
    const expected = `${cluster.directory}/value`;
    writeFileSync(expected, "grün");
    const words = ["verify", await download.path(), "--policy", `${cluster.directory}/policy.toml`, "--app", "shared"];
    const verdict = spawnSync(process.env.SYNOD_BINARY, [...words, "--key", "/app/colour", "--value", expected]);
    expect(verdict.status, String(verdict.output)).toBe(EXIT_SIMULATED);

    // The view behind the dialog follows the change, but the dialog must not.
    await press("Delete");
    await put("/app/colour", "black");
    await expect(page.locator("#key-value pre")).toHaveText("black");
    await press("Delete", editor);
    await finish("Delete anyway");
    expect(await stored("/app/colour")).toBeUndefined();

    for (const [name, bytes, typed] of [
      ["binary", Array.from({ length: 2048 }, (_, index) => index % 256), " 21"],
      ["mixed", "a\r\nb\n", " 21"],
      ["windows", "\ufeff a\r\n\r\n", "!"],
      ["long", "\n€ and more".repeat(8000), "!"],
    ]) {
      const key = Buffer.from(`${name}\xff`, "latin1");
      await put(key, bytes);
      await select(page, name);
      await press("Edit");
      await value.press("Control+End");
      await value.pressSequentially(typed);
      await finish("Save");
      expect((await stored(key)).value, name).toBe(base64([...Buffer.from(bytes), 0x21]));
    }

    await press("New key");
    await editor.getByLabel("Key").fill("once");
    await editor.getByLabel("Edit as hex").check();
    await value.fill("f f");
    await press("Save");
    await expect(editor).toContainText("two hex digits");
    await value.fill("0xFF");
    await page.route("**/v3/kv/txn", route => route.fetch().then(() => route.abort()), { times: 1 });
    await press("Save");
    await expect(editor).toContainText("The outcome is unknown");
    await finish("Save");
    expect(await stored("once")).toMatchObject({ value: base64([0xff]), version: "1" });
  });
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
      [403, "the etcd API needs TLS that ends inside the node", "--http-tls cluster"],
    ]) {
      await page.route("**/v3/kv/range", route => route.fulfill({ status, json: { message } }));
      await expect(note).toContainText(advice);
    }
  });
});

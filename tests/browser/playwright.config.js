// Run these tests with tests/browser/run, which finds Chromium and builds the binary.

import { defineConfig } from "@playwright/test";

export default defineConfig({
  outputDir: "../../target/browser-results",
  // Each test runs a cluster. Two at once would starve each other's heartbeats on a small machine.
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  timeout: 150_000,
  expect: { timeout: 30_000 },
  use: {
    viewport: { width: 1280, height: 720 },
    reducedMotion: "reduce",
    actionTimeout: 30_000,
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: process.env.CHROMIUM,
      args: ["--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
    },
  },
});

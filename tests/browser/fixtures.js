// What the tests share: a cluster, checks that apply to every page, and screenshots.

import { test as base, expect } from "@playwright/test";
import { join } from "node:path";
import { Cluster, ROOT } from "./cluster.js";

export { expect };

const SIZES = { desktop: { width: 1280, height: 720 }, phone: { width: 360, height: 780 } };
/** WCAG 2.2, criterion 1.4.3. */
const CONTRAST_MIN = 4.5;

export const test = base.extend({
  /** Variables for `synod up`. */
  env: [{}, { option: true }],
  /** Its flags. */
  args: [[], { option: true }],
  /** HTTP statuses that the test provokes, which Chromium logs as errors. 0 stands for no response. */
  failedRequests: [[], { option: true }],

  cluster: async ({ env, args }, use, info) => {
    const cluster = new Cluster();
    try {
      await cluster.start({ env, args });
      await cluster.settled();
      await use(cluster);
    } finally {
      if (info.status !== info.expectedStatus) console.log(cluster.output);
      await cluster.stop();
    }
  },

  /** Collects script errors, violations of the content security policy and requests to other origins. */
  problems: async ({ page, failedRequests }, use) => {
    const problems = [];
    page.on("pageerror", error => problems.push(error.stack));
    page.on("console", message => {
      const failure = /^Failed to load resource: (?:net::|.* status of (\d+))/.exec(message.text());
      if (message.type() !== "error" || (failure && failedRequests.includes(Number(failure[1] ?? 0)))) return;
      problems.push(`${message.text()} ${message.location().url}`);
    });
    page.on("request", request => {
      if (request.isNavigationRequest() || new URL(request.url()).origin === new URL(page.url()).origin) return;
      problems.push(`request to ${request.url()}`);
    });
    await use(problems);
  },

  /** Opens a URL. The test fails if the page has had any of those problems by its end. */
  open: async ({ page, problems }, use) => {
    await use(url => page.goto(url));
    // The page must stop polling before its cluster stops.
    await page.close();
    expect(problems).toEqual([]);
  },
});

export const expectHealth = (page, name) => expect(page.locator("body")).toHaveAttribute("data-health", name);

export const card = (page, node) => page.locator(`#diagram .node[data-key="${node}"]`);

export const goTo = (page, view) => page.getByRole("navigation").getByRole("link", { name: view }).click();

/** Presses one of the experiment buttons for a node. */
export async function experiment(page, label, node) {
  if (node) await page.getByLabel("Node for the experiment").selectOption(String(node));
  await page.locator("#lab").getByRole("button", { name: label, exact: true }).click();
}

/** Runs in the page. Lists the visible texts whose contrast is below the minimum. */
function faintTexts(minimum) {
  const channels = colour => colour.match(/[\d.]+/g).map(Number);
  const linear = value => (value <= 10.3 ? value / 255 / 12.92 : ((value / 255 + 0.055) / 1.055) ** 2.4);
  const luminance = ([red, green, blue]) => 0.2126 * linear(red) + 0.7152 * linear(green) + 0.0722 * linear(blue);
  const background = element => {
    const own = channels(getComputedStyle(element).backgroundColor);
    return own[3] === 0 && element.parentElement ? background(element.parentElement) : own;
  };
  const hasText = element => [...element.childNodes].some(child => child instanceof Text && child.data.trim());
  return [...document.body.querySelectorAll("*")]
    .filter(element => element.checkVisibility() && hasText(element))
    .filter(element => {
      const style = getComputedStyle(element);
      const pair = [channels(element instanceof SVGElement ? style.fill : style.color), background(element)];
      const [dark, bright] = pair.map(luminance).toSorted((a, b) => a - b);
      return (bright + 0.05) / (dark + 0.05) < minimum;
    })
    .map(element => element.textContent);
}

/** Saves the page at both sizes and in both themes, and checks its contrast and width in each. */
export async function capture(page, name) {
  for (const size of ["phone", "desktop"]) {
    await page.setViewportSize(SIZES[size]);
    for (const colorScheme of ["dark", "light"]) {
      const variant = `${name}-${size}-${colorScheme}`;
      await page.emulateMedia({ colorScheme });
      await page.evaluate(() => scrollTo(0, 0));
      await page.screenshot({ path: join(ROOT, "target/browser", `${variant}.png`), fullPage: size === "phone" });
      expect(await page.evaluate(faintTexts, CONTRAST_MIN), `faint text in ${variant}`).toEqual([]);
      expect(await page.evaluate(() => document.documentElement.scrollWidth), variant).toBeLessThanOrEqual(
        SIZES[size].width,
      );
    }
  }
}

// Launches Chromium. Every test checks for cross-origin requests and security policy violations.

import assert from "node:assert/strict";

import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";

const FLAGS = [
  "--no-sandbox",
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** The timeout for every page operation. */
const PATIENCE_MS = 15_000;

export function launch(): Promise<Browser> {
  const executablePath = process.env.CHROMIUM ?? "/usr/bin/chromium";
  return chromium.launch({ executablePath, args: FLAGS });
}

/** Runs `body` on a new page at `url`. */
export async function visit(
  browser: Browser,
  url: string,
  body: (page: Page) => Promise<void>,
  options: BrowserContextOptions = {},
): Promise<void> {
  const context = await browser.newContext(options);
  const faults: string[] = [];
  const { origin } = new URL(url);
  context.on("request", (request) => {
    if (new URL(request.url()).origin !== origin) {
      faults.push(`a request left the origin: ${request.url()}`);
    }
  });
  const page = await context.newPage();
  page.on("pageerror", (error) => faults.push(`${error.stack}`));
  page.on("console", (message) => {
    if (/Content.Security.Policy/i.test(message.text())) {
      faults.push(message.text());
    }
  });
  page.setDefaultTimeout(PATIENCE_MS);
  let failure: unknown;
  try {
    await page.goto(url);
    await body(page);
  } catch (thrown) {
    failure = thrown;
  }
  await context.close();
  assert.deepEqual(faults, [], `${failure}`);
  if (failure) {
    throw failure;
  }
}

/** Presses Tab until the element with this text has the focus. */
export async function tabTo(page: Page, text: string): Promise<void> {
  const passed: string[] = [];
  while (passed.length < 50) {
    await page.keyboard.press("Tab");
    const focused = await page.evaluate(() => {
      const element = document.activeElement as HTMLElement | null;
      return element?.textContent || element?.getAttribute("aria-label") || "";
    });
    if (focused === text) {
      return;
    }
    passed.push(focused);
  }
  assert.fail(`Tab does not reach ${text}, only ${passed.join(" | ")}`);
}

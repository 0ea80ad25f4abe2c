// Launches Chromium. Every visit fails on uncaught errors, cross-origin requests, violations of the
// content security policy, and calls that the user's role does not allow.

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
  "--no-proxy-server",
  // A name for the test's own nodes that the browser does not treat as a secure context.
  "--host-resolver-rules=MAP kvstore.test 127.0.0.1",
];

/** The timeout for every page operation. */
const TIMEOUT_MS = 30_000;
const PERMISSION_DENIED = "7";

export function launch(): Promise<Browser> {
  const executablePath = process.env.CHROMIUM ?? "/usr/bin/chromium";
  return chromium.launch({ executablePath, args: FLAGS });
}

export interface VisitOptions extends BrowserContextOptions {
  /** The page starts logged in with this token, unless it is empty. */
  readonly token?: string;
  /** Set this if the test provokes NOT_ALLOWED. */
  readonly allowDenied?: boolean;
}

/** Runs `body` on a new page at `url`. */
export async function visit(
  browser: Browser,
  url: string,
  body: (page: Page) => Promise<unknown>,
  { token, allowDenied, ...options }: VisitOptions = {},
): Promise<void> {
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
  const faults: string[] = [];
  const { origin } = new URL(url);
  context.on("request", (request) => {
    if (new URL(request.url()).origin !== origin) {
      faults.push(`a request left the origin: ${request.url()}`);
    }
  });
  context.on("response", (response) => {
    if (
      !allowDenied &&
      (response.status() === 403 || response.headers()["grpc-status"] === PERMISSION_DENIED)
    ) {
      faults.push(`a request was denied: ${response.url()}`);
    }
  });
  const dist = process.env.CONSOLE_DIST;
  if (dist && origin.startsWith("https:")) {
    // TLS connections go directly to the node, so the proxy cannot replace the files.
    for (const file of ["", "app.js", "pages.js", "editor.js", "style.css"]) {
      await context.route(`${origin}/${file}`, (route) =>
        route.fulfill({ path: `${dist}/${file || "index.html"}` }),
      );
    }
  }
  if (token) {
    await context.addInitScript((token) => {
      // The window's name survives a reload, so a logout is not undone.
      if (location.protocol.startsWith("http") && window.name !== location.pathname) {
        window.name = location.pathname;
        sessionStorage.setItem(`kvstore.token:${location.pathname}`, token);
      }
    }, token);
  }
  const page = await context.newPage();
  page.on("pageerror", (error) => faults.push(`${error.stack}`));
  page.on("console", (message) => {
    if (/Content.Security.Policy/i.test(message.text())) {
      faults.push(message.text());
    }
  });
  page.setDefaultTimeout(TIMEOUT_MS);
  let failure: unknown;
  try {
    await page.goto(url);
    await body(page);
  } catch (thrown) {
    failure = thrown;
    const text = await page.locator("body").innerText({ timeout: 2_000 }).catch(String);
    console.error(`${page.url()} shows: ${text.replace(/\s+/g, " ").slice(0, 1_500)}`);
  }
  await context.close();
  assert.deepEqual(faults, [], [...faults, failure].join("\n"));
  if (failure) {
    throw failure;
  }
}

/** Presses Tab until the element with this text or label has the focus. */
export async function tabTo(page: Page, text: string): Promise<void> {
  const passed: string[] = [];
  while (passed.length < 150) {
    await page.keyboard.press("Tab");
    const focused = await page.evaluate(() => {
      const element = document.activeElement as HTMLInputElement | null;
      return [element?.ariaLabel, element?.labels?.[0]?.textContent, element?.textContent].map(
        (name) => name?.trim(),
      );
    });
    if (focused.includes(text)) {
      return;
    }
    passed.push(focused.find(Boolean)?.slice(0, 40) ?? "");
  }
  assert.fail(`Tab does not reach ${text}, only ${passed.join(" | ")}`);
}

import assert from "node:assert/strict";

import axe from "axe-core";
import type { Page } from "playwright-core";

import { eventually } from "./wait.js";

async function assertClean(
  page: Page,
  colorScheme: "light" | "dark",
  where: string,
): Promise<void> {
  await page.emulateMedia({ colorScheme });
  await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
  // Charts follow a resize only in a later frame.
  await eventually(async () => {
    const excess = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(excess <= 0, `${where} is ${excess} px wider than ${page.viewportSize()?.width} px`);
  }, 10_000);
  const violations = await page.evaluate(async () => {
    const results = await (globalThis as unknown as { axe: typeof axe }).axe.run({
      resultTypes: ["violations"],
      preload: false,
      elementRef: true,
    });
    // A key that is shortened in the middle consists of two boxes. axe reads them as two words, and
    // so reports a mismatch although the label is exactly the element's text.
    const isExactLabel = (id: string, element: HTMLElement | undefined) =>
      id === "label-content-name-mismatch" && element?.ariaLabel === (element?.textContent ?? "");
    return results.violations.flatMap(({ id, nodes }) =>
      nodes
        .filter(({ element }) => !isExactLabel(id, element))
        .slice(0, 3)
        .map(({ html, failureSummary }) => `${id}: ${html} ${failureSummary}`),
    );
  });
  assert.deepEqual(violations, [], `${where}, ${colorScheme}:\n${violations.join("\n")}`);
}

/**
 * Asserts that axe finds nothing and that the page does not scroll sideways: in light colours at
 * the current size, and in dark colours at 320 px.
 */
export async function assertAccessible(page: Page, where = page.url()): Promise<void> {
  const viewport = page.viewportSize() ?? assert.fail("the page has no viewport");
  if (!(await page.evaluate(() => "axe" in globalThis))) {
    await page.evaluate(axe.source);
  }
  await assertClean(page, "light", where);
  await page.setViewportSize({ ...viewport, width: 320 });
  await assertClean(page, "dark", where);
  await page.setViewportSize(viewport);
  await page.emulateMedia({ colorScheme: "light" });
}

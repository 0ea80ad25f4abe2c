// Operates buttons and dialogs, and reads tables.

import assert from "node:assert/strict";

import type { Page } from "playwright-core";

import { eventually } from "./wait.js";

export function click(page: Page, name: string): Promise<void> {
  return page.getByRole("button", { name, exact: true }).click();
}

/** Clicks a button, and waits until its dialog has closed. */
export async function confirm(page: Page, name: string): Promise<void> {
  await click(page, name);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Waits until a table has one row for each entry of `starts`. Cells are joined with " | ". */
export async function assertRows(page: Page, table: string, starts: string[]): Promise<void> {
  const rows = page.getByRole("group", { name: table, exact: true }).locator("tbody tr");
  await eventually(async () => {
    const texts = await rows.evaluateAll((all) =>
      all.map((row) => Array.from(row.children, (cell) => cell.textContent?.trim()).join(" | ")),
    );
    assert.deepEqual(
      texts.map((text, at) => text.slice(0, starts[at]?.length)),
      starts,
    );
  });
}

// Finds the conformance suite.

import { readdirSync, readFileSync } from "node:fs";

import type { Case } from "./cases.js";

/** From dist/tests to clients/conformance. */
const FOLDER = new URL("../../../conformance/", import.meta.url);

/** The cases that this client supports, by file. */
export function suite(): [file: string, cases: Case[]][] {
  const files = readdirSync(FOLDER).filter((name) => name.endsWith(".json")).sort();
  if (files.length === 0) {
    throw new Error(`no cases in ${FOLDER.pathname}`);
  }
  return files.map((name) => {
    const cases = JSON.parse(readFileSync(new URL(name, FOLDER), "utf8")) as Case[];
    return [name, cases.filter(({ clients }) => clients === undefined || clients.includes("typescript"))];
  });
}

// The overview's encryption card, while nodes enable encryption and rotate a key.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, startCluster } from "./support/index.js";

const cluster = await startCluster({ nodes: 3, auth: true });
after(() => cluster.stop());
for (const name of ["old.key", "new.key"]) {
  await writeFile(join(cluster.directory, name), randomBytes(32), { mode: 0o600 });
}

async function restart(id: string, keyFiles: string): Promise<void> {
  const node = cluster.node(id);
  await node.kill();
  node.settings["kvstore.storage.encryption.key-files"] = keyFiles;
  await node.start();
}

test("an observer sees that a key can be removed only while all nodes respond", () =>
  cluster.visit(
    "",
    async (page) => {
      const oldKey = page.getByRole("row", { name: "old.key" });
      await page.waitForResponse(/GetEncryption/);
      await page.getByRole("link", { name: "n3" }).first().waitFor();
      assert.equal(await page.getByText("Encryption at rest").count(), 0);

      await restart("n2", "old.key");
      await page.getByText("Enabled on n2. Disabled on n1 and n3.").waitFor();
      await oldKey.getByText("active on n2").waitFor();

      await restart("n2", "new.key,old.key");
      await oldKey.getByText("can be removed").waitFor();
      await assertAccessible(page);

      await cluster.node("n3").kill();
      await oldKey.getByText("keep it until all nodes respond").waitFor();
      await page.getByText("Unknown on n3.").waitFor();
    },
    { as: "observer" },
  ));

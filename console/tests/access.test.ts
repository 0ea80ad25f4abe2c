// Tests the Access page on five nodes. Each change is verified through the API.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { assertAccessible, eventually, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({
  nodes: 5,
  auth: true,
  settings: { "kvstore.hash-ring.shards": 2 },
});
after(() => cluster.stop());
const { admin } = cluster;

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const field = (page: Page, name: string) =>
  page.getByRole("dialog").getByLabel(name, { exact: true });
const roleNamed = async (name: string) =>
  (await admin.getAccess({})).roles.find((role) => role.name === name);
const userNamed = async (name: string) =>
  (await admin.getAccess({})).users.find((user) => user.name === name);

/** Clicks a button of the dialog, and waits until the dialog has closed. */
async function finish(page: Page, name: string): Promise<void> {
  await button(page, name).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function choose(page: Page, user: string, name: string): Promise<void> {
  await button(page, `Actions for ${user}`).click();
  await page.getByRole("menuitem", { name }).click();
}

/** Waits until n3, which does not serve the console, responds to a write with this status. */
function expectWrite(token: string, key: string, status: number): Promise<void> {
  return eventually(async () => {
    const response = await cluster.fetch(`${cluster.node("n3").http}/api/v1/json/${key}`, {
      method: "PUT",
      body: "1",
      headers: { authorization: `Bearer ${token}` },
    });
    assert.equal(response.ok ? 200 : response.status, status, await response.text());
  });
}

test("prefixes are stored exactly, and only the checkbox grants all keys", () =>
  cluster.visit("#/access?tab=roles", async (page) => {
    await page.getByRole("row", { name: /^reader All keys.*built-in/ }).waitFor();
    await button(page, "New role").click();
    await field(page, "Name").fill("billing");
    const prefixes = [" a,b/ ", MARKUP, "\u202ex", "k".repeat(1024)];
    for (const [index, prefix] of prefixes.entries()) {
      await field(page, `Read prefix ${index + 1}`).fill(prefix);
      await button(page, "Add read prefix").click();
    }
    await assertAccessible(page, "role form");
    await finish(page, "Create");
    const created = await roleNamed("billing");
    assert.deepEqual([created?.read, created?.write], [prefixes, []]);
    await page.getByRole("table").getByText(MARKUP).waitFor();
    await assertAccessible(page, "roles");

    await button(page, "Edit billing").click();
    await field(page, "Write all keys").check();
    await finish(page, "Save");
    assert.deepEqual((await roleNamed("billing"))?.write, [""]);
    await page.getByRole("row", { name: /^billing.*All keys/ }).waitFor();
    await button(page, "Edit billing").click();
    await field(page, "Write all keys").uncheck();
    await finish(page, "Save");
    assert.deepEqual((await roleNamed("billing"))?.write, []);

    await button(page, "Delete billing").click();
    await finish(page, "Delete");
    assert.equal(await roleNamed("billing"), undefined);
    await button(page, "Delete orders").click();
    await page.getByText("Remove it from ada first").waitFor();
  }));

test("Create does not replace a user or role, even one that the page has not listed yet", () =>
  cluster.visit("#/access", async (page) => {
    await button(page, "New user").click();
    await field(page, "Name").fill("ada");
    await page.getByText("A user with this name already exists").waitFor();
    await field(page, "Name").fill("late");
    await page.getByRole("checkbox", { name: /^admin/ }).check();
    await admin.setUser({ name: "late" });
    await field(page, "Name").press("Enter");
    await page.getByText("already exists").first().waitFor();
    await finish(page, "Cancel");
    assert.deepEqual((await userNamed("late"))?.roles, []);

    await page.getByRole("link", { name: "Roles" }).click();
    await button(page, "New role").click();
    await field(page, "Name").fill("late");
    await admin.setRole({ name: "late", read: ["a/"] });
    await field(page, "Name").press("Enter");
    await page.getByText("already exists").first().waitFor();
    await assertAccessible(page, "name taken");
    assert.deepEqual((await roleNamed("late"))?.read, ["a/"]);
  }));

test("a save does not undo a change made between its read and its write", async () => {
  await admin.setRole({ name: "raced", read: ["kept/", "revoked/"] });
  await cluster.visit("#/access?tab=roles", async (page) => {
    await page.route(
      "**/SetRole",
      async (route) => {
        await admin.setRole({ name: "raced", read: ["kept/"] });
        await route.continue();
      },
      { times: 1 },
    );
    await button(page, "Edit raced").click();
    await field(page, "Write prefix 1").fill("mine/");
    await finish(page, "Save");

    const role = await roleNamed("raced");
    assert.deepEqual([role?.read, role?.write], [["kept/"], ["mine/"]]);
  });
  await admin.deleteRole({ name: "raced" });
});

test("an edit keeps concurrent changes, and does not recreate a deleted user", async () => {
  await admin.setRole({ name: "shared", read: ["line\nbreak/", "old/"] });
  await admin.setUser({ name: "bob", roles: { names: ["reader"] }, inFlight: 7 });
  await cluster.visit("#/access?tab=roles", async (page) => {
    await button(page, "Edit shared").click();
    await field(page, "Write prefix 1").fill("mine/");
    await admin.setRole({
      name: "shared",
      read: ["line\nbreak/"],
      write: ["theirs/"],
      observe: true,
    });
    await finish(page, "Save");
    const role = await roleNamed("shared");
    assert.deepEqual(
      [role?.read, role?.write, role?.observe],
      [["line\nbreak/"], ["theirs/", "mine/"], true],
    );

    await page.getByRole("link", { name: "Users" }).click();
    await button(page, "Edit bob").click();
    await field(page, "Requests per second").fill("5k");
    assert.ok(await button(page, "Save").isDisabled());
    await field(page, "Requests per second").fill("5000");
    await page.getByRole("checkbox", { name: /^shared/ }).check();
    await admin.setUser({
      name: "bob",
      roles: {},
      inFlight: 9,
      disabled: true,
      certificates: { names: ["DNS:bob"] },
    });
    await page.getByText("Client certificates").click();
    await assertAccessible(page, "user form");
    await finish(page, "Save");
    const user = await userNamed("bob");
    assert.deepEqual(
      [user?.rate, user?.roles, user?.inFlight, user?.disabled, user?.certificates],
      [5000, ["shared"], 9, true, ["DNS:bob"]],
    );

    await button(page, "Edit bob").click();
    await admin.deleteUser({ name: "bob" });
    await button(page, "Save").click();
    await page.getByText("bob no longer exists").waitFor();
    assert.equal(await userNamed("bob"), undefined);
  });
});

test("a new token is shown once, and works unless it is revoked or its user is disabled", () =>
  cluster.visit("#/access", async (page) => {
    let sent = "";
    page.on("request", (request) => {
      sent += request.url() + request.postData();
    });
    // As on plain HTTP.
    await page.evaluate(() => void Object.defineProperty(crypto, "subtle", { value: undefined }));
    await button(page, "New user").click();
    await field(page, "Name").fill("checkout");
    await page.getByRole("checkbox", { name: /^orders/ }).check();
    await finish(page, "Create");
    await choose(page, "checkout", "New token");
    await field(page, "Expires").selectOption("In 1 day");
    await button(page, "Create").click();
    const token = await page.getByText(/^kvt_[\w-]{43}$/).innerText();
    await page.keyboard.press("Escape");
    await assertAccessible(page, "new token");
    await finish(page, "Done");
    const stored = await page.evaluate(() => JSON.stringify([localStorage, sessionStorage]));
    assert.ok(!(sent + stored + (await page.content())).includes(token));
    const listed = (await admin.getAccess({})).tokens.find(({ user }) => user === "checkout");
    assert.ok(listed?.changed);
    assert.equal(listed.endsMs - listed.changed.atMs, 86_400_000n);
    await expectWrite(token, "orders/1", 200);
    await expectWrite(token, "users/1", 403);

    for (const [action, status] of [
      ["Disable", 401],
      ["Enable", 200],
    ] as const) {
      await choose(page, "checkout", action);
      await finish(page, action);
      await expectWrite(token, "orders/1", status);
    }

    await page.getByRole("link", { name: "Tokens", exact: true }).click();
    await assertAccessible(page, "tokens");
    await button(page, `Revoke ${listed.id}`).click();
    await finish(page, "Revoke");
    await expectWrite(token, "orders/1", 401);
  }));

test("locking oneself out needs a typed confirmation", async () => {
  const token = await cluster.addUser("root", "admin");
  await cluster.visit(
    "#/access?search=root",
    async (page) => {
      const expectWarning = async (confirm: string) => {
        await page.getByText("You are about to lock yourself out").waitFor();
        assert.ok(await button(page, confirm).isDisabled());
      };
      for (const action of ["Disable", "Delete"]) {
        await choose(page, "root", action);
        await expectWarning(action);
        await finish(page, "Cancel");
      }
      await button(page, "Edit root").click();
      await page.getByRole("checkbox", { name: /^admin/ }).uncheck();
      await expectWarning("Save");
      await finish(page, "Cancel");
      await page.getByRole("link", { name: "1 token" }).click();
      await page.getByRole("button", { name: "Revoke" }).click();
      await expectWarning("Revoke");
      await field(page, "Type root to confirm").fill("root");
      await button(page, "Revoke").click();
      await page.getByLabel("Access token").waitFor();
    },
    { token },
  );
});

test("a deletion names the nodes that did not confirm it, and spares the last administrator", async () => {
  await cluster.node("n5").kill();
  for (const name of ["root", "admin"]) {
    await eventually(() => admin.deleteUser({ name }));
  }
  await cluster.visit("#/access", async (page) => {
    await choose(page, "ada", "Delete");
    await finish(page, "Delete");
    await page.getByText("n5 did not confirm it").waitFor();
    await expectWrite(cluster.tokens.prefix, "orders/1", 401);
    await assertAccessible(page, "users");
    await choose(page, "grace", "Delete");
    await page.getByText("This user is the last administrator").waitFor();
    assert.ok(await button(page, "Delete").isDisabled());
  });
});

test("without authentication, the page says how to turn it on", async (context) => {
  const open = await startCluster();
  context.after(() => open.stop());
  await open.visit("#/access", async (page) => {
    await page.getByRole("main").getByText("Authentication is off").waitFor();
    await page.getByText("kvstore cert create").waitFor();
    await assertAccessible(page, "authentication off");
  });
});

// Login, logout, and credentials that change while the console is open.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { assertAccessible, serve, startCluster, tabTo } from "./support/index.js";

const cluster = await startCluster({
  auth: true,
  settings: { "kvstore.cors.hosts": "kvstore.test" },
});
after(() => cluster.stop());
await cluster.kv.put("orders/1", "lamp");

const DOCUMENT = "#/document?key=orders/1";
const TLS_ORIGIN = cluster.node("n1").http.replace("http:", "https:");
const LOGGED_OUT = { token: "", ignoreHTTPSErrors: true };

const account = (page: Page, user: string) =>
  page.getByRole("button", { name: `Account: ${user}` });

async function logIn(page: Page, token: string): Promise<void> {
  await page.getByLabel("Access token").fill(token);
  await page.keyboard.press("Enter");
}

for (const [name, url] of Object.entries({ HTTP: cluster.url, TLS: `${TLS_ORIGIN}/` })) {
  test(`login keeps the deep link, and logout leaves nothing behind, over ${name}`, () =>
    cluster.visit(
      url + DOCUMENT,
      async (page) => {
        await logIn(page, `${cluster.tokens.prefix}x`);
        await page.getByText("This token is unknown").waitFor();
        assert.equal(await page.getByText("not encrypted").count(), 0);
        await logIn(page, `  ${cluster.tokens.prefix} `);
        await page.getByText("lamp").waitFor();
        await page.reload();
        await page.getByText("lamp").waitFor();

        await tabTo(page, "Account: ada");
        await page.keyboard.press("Enter");
        await page.locator(".account", { hasText: "Readorders/Writeorders/" }).waitFor();
        await tabTo(page, "Log out");
        await page.keyboard.press("Enter");
        await page.getByRole("heading", { name: "Log in to kvstore" }).waitFor();
        assert.doesNotMatch(page.url() + (await page.content()), /lamp|orders/);
        assert.deepEqual(
          await page.evaluate(() => [sessionStorage.length, localStorage.length, document.cookie]),
          [0, 0, ""],
        );
      },
      LOGGED_OUT,
    ));
}

const OTHER_HOST = cluster.url.replace("127.0.0.1", "kvstore.test") + DOCUMENT;

test("the login page takes no token over plain HTTP to another host", () =>
  cluster.visit(
    OTHER_HOST,
    async (page) => {
      await page.getByText("This connection is not encrypted").waitFor();
      assert.equal(await page.getByLabel("Access token").count(), 0);
      await assertAccessible(page);
    },
    LOGGED_OUT,
  ));

test("a malformed token is rejected", () =>
  cluster.visit(
    cluster.url + DOCUMENT,
    async (page) => {
      await logIn(page, "tök€n");
      await page.getByText("This token is unknown").waitFor();
      await assertAccessible(page);
    },
    LOGGED_OUT,
  ));

test("copying works over plain HTTP, which has no clipboard API", () =>
  cluster.visit(
    OTHER_HOST,
    async (page) => {
      await page.getByText("lamp").waitFor();
      await page.getByRole("button", { name: "Copy the command" }).click();
      await page.getByRole("searchbox").press("Control+v");
      assert.equal(await page.getByRole("searchbox").inputValue(), "kvstore get orders/1");
    },
    { token: cluster.tokens.prefix },
  ));

test("unsaved edits survive a revoked token, but not a change of user", async () => {
  const token = await cluster.addUser("bob", "orders");
  const next = await cluster.cli("token", "create", "bob");
  await cluster.visit(
    "#/new?key=orders/2",
    async (page) => {
      const editor = page.getByRole("textbox", { name: "Document, as JSON" });
      const dialog = page.getByRole("dialog", { name: "Log in again" });
      await editor.fill("12345");
      await cluster.cli("token", "revoke", token);
      await dialog.waitFor();
      await assertAccessible(page);
      await logIn(page, next);
      await page.getByRole("button", { name: "Create", exact: true }).click();
      await page.getByRole("button", { name: "Edit", exact: true }).click();
      assert.equal((await cluster.kv.get("orders/2"))?.text, "12345");

      await editor.fill("67890");
      await cluster.cli("token", "revoke", next);
      page.once("dialog", (confirmation) => confirmation.accept());
      await logIn(page, cluster.tokens.prefix);
      await account(page, "ada").waitFor();
      await page.getByText("12345").waitFor();
      assert.equal(await page.getByText("67890").count(), 0);
    },
    { token },
  );
});

test("a change of roles is picked up", async () => {
  const token = await cluster.addUser("eve", "observer");
  await cluster.visit(
    DOCUMENT,
    async (page) => {
      await page.getByText("This page needs the read permission").waitFor();
      await account(page, "eve").click();
      await assertAccessible(page);
      await cluster.cli("user", "set", "eve", "--role", "reader");
      await page.getByText("lamp").waitFor();
      assert.equal(await page.getByRole("link", { name: "Metrics" }).count(), 0);
      assert.equal(await page.getByRole("button", { name: /Edit|Delete/ }).count(), 0);
    },
    { token, allowDenied: true },
  );
});

test("a denied call fails a visit, which the role tests rely on", () => {
  const callAdminApi = (page: Page) =>
    page.evaluate(async (token) => {
      const headers = {
        authorization: `Bearer ${token}`,
        "content-type": "application/grpc-web+proto",
      };
      const request = { method: "POST", headers, body: new Uint8Array(5) };
      await (await fetch("kvstore.admin.v1.AdminService/GetAccess", request)).text();
    }, cluster.tokens.prefix);
  return assert.rejects(cluster.visit("", callAdminApi), /a request was denied/);
});

test("a proxy with a path prefix can supply the credential", async (context) => {
  const headers = { authorization: `Bearer ${cluster.tokens.prefix}` };
  const site = await serve(cluster.node("n1").http, { base: "/tools/kv", headers });
  context.after(() => site.close());
  await cluster.visit(
    site.url + DOCUMENT,
    async (page) => {
      await page.locator(".cm-content").getByText("lamp").waitFor();
      await account(page, "ada").click();
      await page.getByText("you cannot log out here").waitFor();
    },
    LOGGED_OUT,
  );
});

test("a client certificate needs no login over TLS", () => {
  const file = (name: string) => join(cluster.directory, "security/admin", name);
  const clientCertificates = [
    { origin: TLS_ORIGIN, certPath: file("tls.crt"), keyPath: file("tls.key") },
  ];
  return cluster.visit(TLS_ORIGIN, (page) => account(page, "admin").waitFor(), {
    ...LOGGED_OUT,
    clientCertificates,
  });
});

test("an anonymous user with a role needs no login, but can log in", async (context) => {
  await cluster.cli("user", "set", "anonymous", "--role", "reader");
  context.after(() => cluster.cli("user", "delete", "anonymous"));
  await cluster.visit(
    DOCUMENT,
    async (page) => {
      await page.getByText("lamp").waitFor();
      await page.getByRole("button", { name: "Log in" }).click();
      await logIn(page, cluster.tokens.admin);
      await account(page, "grace").click();
      await page.getByRole("button", { name: "Log out" }).click();
      await account(page, "anonymous").waitFor();
    },
    LOGGED_OUT,
  );
});

test("a prefix user sees the banner only while the node is down", () =>
  cluster.visit(
    "",
    async (page) => {
      await page.getByText("lamp").waitFor();
      assert.equal(await page.getByRole("alert").count(), 0);
      await cluster.node("n1").kill();
      await page.getByText("has not responded since").waitFor();
      await cluster.node("n1").start();
      await page.getByText("has not responded since").waitFor({ state: "detached" });
    },
    { as: "prefix" },
  ));

test("an observer can log in to a node that restarted without a quorum", async (context) => {
  const broken = await startCluster({ nodes: 3, auth: true });
  context.after(() => broken.stop());
  await Promise.all(broken.nodes.map((node) => node.kill()));
  await broken.node("n1").start("liveness");
  await broken.visit(
    "",
    async (page) => {
      await logIn(page, broken.tokens.observer);
      await page.getByRole("link", { name: "Status: Unavailable" }).waitFor();
      await broken.node("n2").start();
      await account(page, "oncall").waitFor();
    },
    LOGGED_OUT,
  );
});

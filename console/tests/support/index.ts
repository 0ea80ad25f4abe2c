// What the browser tests share. A typical test file starts like this:
//
//   const cluster = await startCluster({ nodes: 5, auth: true });
//   after(() => cluster.stop());
//   await seed(cluster);
//   test("…", () => cluster.visit("#/keys", async (page) => { … }, { as: "prefix" }));

export { assertAccessible } from "./accessibility.js";
export { launch, tabTo, type VisitOptions, visit } from "./browser.js";
export { Cluster, type ClusterOptions, PREFIX, type Role, startCluster } from "./cluster.js";
export { assertRows, click, confirm } from "./controls.js";
export { PROGRAM, TestNode } from "./nodes.js";
export { respond } from "./respond.js";
export { MARKUP, PRECISE, seed, startLoad } from "./seed.js";
export { type Site, serve } from "./site.js";
export { eventually, timeLimit } from "./wait.js";

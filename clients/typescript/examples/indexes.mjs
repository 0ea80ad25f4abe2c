// A lookup by email, a unique field, a leaderboard and a search by tag:
// KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/indexes.mjs
import { Client, descending, each, nocase } from "@kvstore/client";

const kv = new Client({ timeoutMs: 30_000 });
const [USERS, EMAILS, PLAYERS, POSTS] = ["example/users/", "example/email/", "example/players/", "example/posts/"];

/** Returns the user with this email, or undefined. The filter uses the index of /email. */
async function findByEmail(email) {
  const filter = [{ pointer: "/email", op: "==", value: email }];
  for await (const user of kv.range({ prefix: USERS, filter, limit: 1 })) return user;
}

/** Creates a user or changes the user's email, unless another user has the address. */
async function setEmail(id, typed) {
  const email = typed.toLowerCase();

  await kv.transact(async (t) => {
    const owner = await t.get(EMAILS + email);
    if (owner && owner.json() !== id) throw new Error(`${email} is taken`);

    const user = (await t.get(USERS + id))?.json() ?? {};
    if (user.email && user.email !== email) t.delete(EMAILS + user.email);
    t.put(EMAILS + email, id);
    t.put(USERS + id, { ...user, email });
  });
}

/** Iterates over the players with the highest scores, best first. */
function topPlayers(count) {
  return kv.query({ prefix: PLAYERS, orderBy: "/score", reverse: true, limit: count });
}

/** Returns the rank of a score, by counting the higher scores in the index. */
async function rank(score) {
  const filter = [{ pointer: "/score", op: ">", value: score }];
  return 1 + (await kv.queryCount({ prefix: PLAYERS, orderBy: "/score", filter }));
}

await kv.createIndex("example-users-by-email", { prefix: USERS, fields: ["/email"] });
await setEmail("1", "ada@example.com");
await setEmail("2", "ada@example.com").catch((error) => console.log("rejected:", error.message));
await setEmail("1", "lovelace@example.com");
await setEmail("2", "ada@example.com");
console.log("found:", (await findByEmail("ada@example.com"))?.key);

await kv.createIndex("example-players-by-score", { prefix: PLAYERS, fields: ["/score"] });
for (const [name, score] of Object.entries({ ada: 120, bob: 95, eve: 310, max: 40 })) {
  await kv.put(PLAYERS + name, { score });
}
for await (const player of topPlayers(2)) console.log(player.key, player.json().score);
console.log("rank of 95:", await rank(95));

// The posts that have a tag in any case, by descending likes and then by title.
const sort = [descending("/likes"), "/title"];
await kv.createIndex("example-posts-by-tag", { prefix: POSTS, fields: [nocase(each("/tags")), ...sort] });
await kv.put(POSTS + "1", { title: "Logs", likes: 3, tags: ["raft", "disk"] });
await kv.put(POSTS + "2", { title: "Votes", likes: 8, tags: ["Raft"] });
const tagged = { pointer: "/tags", op: "contains", value: "RAFT" };
for await (const post of kv.query({ prefix: POSTS, filter: [tagged], ignoreCase: ["/tags"], sort })) {
  console.log("tagged:", post.key);
}

await kv.dropIndex("example-posts-by-tag");
await kv.dropIndex("example-users-by-email");
await kv.dropIndex("example-players-by-score");
for (const prefix of [USERS, EMAILS, PLAYERS, POSTS]) await kv.deleteRange({ prefix });
kv.close();

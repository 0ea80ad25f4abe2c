// Leader election among several processes, with failover: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/election.mjs
//
// `election.mjs NAME [TTL_SECONDS]` runs one candidate. Start several, and kill the leader.
import { setTimeout } from "node:timers/promises";

import { Client } from "@kvstore/client";

const kv = new Client();
const key = "example/leader";
const [name, seconds = "15"] = process.argv.slice(2);
const ttl = Number(seconds);

/** Returns the leader, which is `me` if there was none. Every process calls it every third of the ttl. */
async function campaign(me) {
  const lead = [{ put: key, value: me, ttl }];
  if ((await kv.txn({ when: [{ key, value: me }], do: lead })).succeeded) return me;
  const vote = await kv.txn({ when: [{ key, exists: false }], do: lead, otherwise: [{ get: key }] });
  return vote.succeeded ? me : vote.results[0].entry.json();
}

/** Lets another process take over immediately. A killed leader is replaced after the ttl. */
async function resign(me) {
  await kv.txn({ when: [{ key, value: me }], do: [{ delete: key }] });
}

/** Campaigns until the process ends. */
async function stand(me) {
  for (;;) {
    // Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
    const until = Date.now() + 900 * ttl;
    try {
      const leader = await campaign(me);
      if (leader === me) console.log(`${me} leads from ${Date.now()} until ${until}`);
      else console.log(`${me} follows ${leader}`);
    } catch (error) {
      if (!["unavailable", "overloaded", "outcome-unknown", "deadline-exceeded"].includes(error.kind)) throw error;
      // For example, the quorum is lost. A leader must stop working when its last term ends.
      console.log(`${me} will retry: ${error.message}`);
    }
    await setTimeout((1000 * ttl) / 3);
  }
}

if (name !== undefined) await stand(name);

for (const names of [["n1", "n2", "n3", "n1"], ["n2", "n3", "n1"]]) {
  for (const me of names) console.log(`${me} sees that ${await campaign(me)} leads`);
  await resign(names[0]);
}
kv.close();

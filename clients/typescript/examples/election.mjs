// Leader election among several processes, with failover: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/election.mjs
//
// `election.mjs NAME [TTL_SECONDS]` runs one candidate. Start several, and kill the leader.
import { setTimeout } from "node:timers/promises";

import { Client } from "@kvstore/client";

const kv = new Client();
const election = kv.election("example/leader");
const [name, seconds = "10"] = process.argv.slice(2);
const ttl = Number(seconds);

/** Campaigns until the process ends. */
async function runCandidate(me) {
  for (;;) {
    try {
      const leader = await election.leader();
      if (leader) console.log(`${me} follows ${leader.json()}`);
      const { lease } = await election.campaign(me, { ttl });
      while (!lease.lost) {
        const now = Date.now();
        console.log(`${me} leads from ${now} until ${Math.floor(now + lease.timeLeftMs)}`);
        await setTimeout(1000); // Pass `lease.signal` to real work, so that the work stops with the leadership.
      }
    } catch (error) {
      if (!["unavailable", "overloaded", "outcome-unknown", "deadline-exceeded"].includes(error.kind)) throw error;
      // A waiting campaign outlasts an outage, but cannot start during one.
      console.log(`${me} will retry: ${error.message}`);
      await setTimeout((1000 * ttl) / 3);
    }
  }
}

if (name !== undefined) await runCandidate(name);

const leaders = election.observe();
const printLeader = async () => console.log("leader:", (await leaders.next()).value?.json() ?? "none");
for (const me of ["n1", "n2"]) {
  const leadership = await election.campaign(me);
  await printLeader();
  await leadership.resign();
  await printLeader();
}
kv.close();

// The data and the traffic of a small online shop.

import { setTimeout as sleep } from "node:timers/promises";

import type { Cluster } from "./cluster.js";

/** Numbers that JSON.parse would change, and white space that an editor might. */
export const PRECISE = '{"balance":12345678901234567890,\r\n "rate" : 1.0, "name": "Ada"}';
export const MARKUP = '<img src=x onerror="document.title=1">';

const FIRST_NAMES = ["Ada", "Bruno", "Chen", "Dara", "Emil", "Farah", "Grace", "Hugo"];
const LAST_NAMES = ["Berg", "Costa", "Ito", "Novak", "Okafor"];
const CITIES = ["London", "Lisbon", "Osaka", "Prague", "Lagos", "Oslo", "Toronto"];
const PRODUCTS = ["desk-lamp", "kettle", "notebook", "backpack", "headphones", "mug"];

function pick(values: readonly string[], n: number): string {
  return values[n % values.length] as string;
}

function times(length: number, entry: (n: number) => [string, unknown]): [string, unknown][] {
  return Array.from({ length }, (_, n) => entry(n));
}

function session(n: number): [string, unknown] {
  const id = (Math.imul(n + 1, 0x9e3779b1) >>> 0).toString(16).padStart(8, "0");
  return [`session:${id}`, { user: 1001 + (n % 40), device: pick(["ios", "web", "android"], n) }];
}

/**
 * Writes `users/1001` (Ada Berg, ada.berg@example.com) to `users/1040`, `orders/2025/5001` to
 * `orders/2026/5120`, six `products/`, two `config/` and 400 `session:` keys with a TTL.
 */
export async function seed({ kv }: Cluster): Promise<void> {
  await kv.batchPut(
    new Map([
      ...times(40, (n) => {
        const name = `${pick(FIRST_NAMES, n)} ${pick(LAST_NAMES, n)}`;
        return [
          `users/${1001 + n}`,
          {
            name,
            email: `${name.toLowerCase().replace(" ", ".")}@example.com`,
            plan: pick(["pro", "free", "team"], n),
            active: n % 9 !== 8,
            logins: 12 + ((n * 37) % 200),
            address: { city: pick(CITIES, n), street: `${n + 3} Market Street` },
            tags: n % 2 ? [] : ["newsletter", "beta"],
          },
        ];
      }),
      ...times(120, (n) => [
        `orders/${n < 40 ? 2025 : 2026}/${5001 + n}`,
        {
          status: pick(["paid", "shipped", "delivered", "paid", "refunded"], n),
          total: (1999 + ((n * 1370) % 20_000)) / 100,
          customer: `users/${1001 + ((n * 7) % 40)}`,
          items: [{ product: pick(PRODUCTS, n), quantity: 1 + (n % 3) }],
        },
      ]),
      ...times(6, (n) => [`products/${pick(PRODUCTS, n)}`, { price: 9.5 + 11 * n, stock: 17 * n }]),
      ["config/features", { newCheckout: true, recommendations: false }],
      ["config/shipping", { freeAbove: 50, countries: ["GB", "PT", "NO"] }],
    ]),
  );
  await kv.batchPut(new Map(times(400, session)), { ttl: 7_200 });
}

/** Reads users and writes sessions through all nodes, until the returned function is called. */
export function startLoad(cluster: Cluster, pauseMs = 100): () => Promise<void> {
  let stopped = false;
  const workers = cluster.nodes.map(async ({ http }, index) => {
    for (let n = index; !stopped; n++) {
      const [key, value] = session(n % 400);
      const request =
        n % 4 === 0
          ? cluster.fetch(`${http}/api/v1/json/${key}?ttl=7200`, {
              method: "PUT",
              body: JSON.stringify(value),
            })
          : cluster.fetch(`${http}/api/v1/json/users/${1001 + (n % 40)}`);
      // Tests kill nodes under load.
      await request.then((response) => response.arrayBuffer()).catch(() => undefined);
      await sleep(pauseMs * (1 + 0.4 * Math.sin(Date.now() / 20_000 + index / 2)));
    }
  });
  return async () => {
    stopped = true;
    await Promise.all(workers);
  };
}

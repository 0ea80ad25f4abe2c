// Sends an index definition to the cluster.

import type { CreateIndexResponse } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError, kvService, queryService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Definition, TENANTS_VERSION } from "./definition.js";
import { parseApiExpression } from "./expression.js";

/** Checks the cluster version first, because an older node would ignore a pattern and index all keys. */
export async function createIndex(definition: Definition): Promise<CreateIndexResponse> {
  const call = { timeoutMs: TIMEOUT_MS };
  const hasTime = definition.fields.some(
    (field) => parseApiExpression(field)?.collation === "time",
  );

  if (definition.pattern || hasTime) {
    const { clusterVersion } = await kvService.getRing({}, call);
    if (clusterVersion < TENANTS_VERSION) {
      const message = `Patterns and time() need cluster version ${TENANTS_VERSION}, but it is ${clusterVersion}. Finish the upgrade.`;
      throw new KvError("unsupported", "FAILED_PRECONDITION", "", message);
    }
  }
  return queryService.createIndex(definition, call);
}

// The API clients for the node that served this page: gRPC-Web at the page's own origin.

import { createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

import {
  AggregationService,
  HistoryService,
  KvService,
  PastStateService,
  QueryService,
  UsageService,
} from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { Client, KvError } from "../../clients/typescript/src/browser.js";
import { failureOf } from "../../clients/typescript/src/errors.js";
import {
  AdminService,
  EtcdAdminService,
  MaintenanceService,
  SecurityService,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { sendToken } from "./credential.js";

export type { Entry, Stats } from "../../clients/typescript/src/browser.js";
export { KvError };

const transport = createGrpcWebTransport({
  baseUrl: new URL(".", document.baseURI).href,
  interceptors: [sendToken],
});

/**
 * The client for documents. It retries for a few seconds while a node is down. Each call is its own
 * request, so that the browser's network panel shows it by name.
 */
export const kv = new Client({ connect: () => ({ transport }), pipelining: false });

/** The client for admin calls. It does not retry. */
export const admin = createClient(AdminService, transport);

/** The client for node health, cordons, events and continuous backup. It does not retry. */
export const maintenance = createClient(MaintenanceService, transport);

/** The client for the mode, and for the revisions of etcd mode. It does not retry. */
export const etcdAdmin = createClient(EtcdAdminService, transport);

/** The client for the state of encryption at rest. It does not retry. */
export const security = createClient(SecurityService, transport);

/** The generated stubs behind `kv`, for single pages and streams. They do not retry. */
export const kvService = createClient(KvService, transport);

/** The client for queries and indexes. It does not retry. */
export const queryService = createClient(QueryService, transport);

/** The client for history policies and versions. It does not retry. */
export const historyService = createClient(HistoryService, transport);

/** The client for counts of versions. It does not retry. */
export const pastStateService = createClient(PastStateService, transport);

/** The client for totals. It does not retry. */
export const aggregationService = createClient(AggregationService, transport);

/** The client for usage, activity and quotas. It does not retry. */
export const usageService = createClient(UsageService, transport);

/** Converts anything that a call throws to a KvError. */
export function errorOf(thrown: unknown): KvError {
  return thrown instanceof KvError ? thrown : failureOf(thrown, false).error;
}

/** True if the error is transient, so that a retry may succeed. */
export function passes({ kind }: KvError): boolean {
  return kind === "unavailable" || kind === "overloaded" || kind === "deadline-exceeded";
}

const ADVICE: Record<string, string> = {
  INVALID_JSON: "Correct the text and save again. Nothing was changed.",
  INVALID_KEY: "Choose another key. Nothing was changed.",
  INVALID_TTL: "Enter a duration such as 90s, 10m or 2h. Nothing was changed.",
  LIMIT_EXCEEDED:
    "Make it smaller, or raise the limit in the node's settings. Nothing was changed.",
  DISK_FULL: "Free up space on the node's disk, or delete documents. Nothing was changed.",
  READ_ONLY: "The node's disk has failed. Check it, then restart the node. Nothing was changed.",
  NO_LEADER: "A leader election is in progress. If this persists, see the overview.",
  NO_QUORUM: "Too many nodes are down for a quorum. The overview lists the nodes to start.",
  NOT_SERVING: "The node is starting or stopping. Wait a moment.",
  OVERLOADED: "The node is overloaded. Wait a moment.",
  CROSS_ORIGIN:
    "Open this page at the node's own address, or allow its origin in kvstore.cors.origins and its host name in kvstore.cors.hosts.",
  NOT_ALLOWED: "Ask an administrator for a role that allows this.",
  BAD_CREDENTIAL: "Log in, then try again.",
  LOGIN_REQUIRED: "Log in, then try again.",
  CORRUPTION: "Stored data is corrupt. Check the node's disk.",
};

/** Returns advice for the user about an error, or an empty string if there is none. */
export function advice({ kind, reason, code }: KvError): string {
  if (reason === "" && code === "UNIMPLEMENTED") {
    return "This node runs an older release. Upgrade it, or open another node's console.";
  }
  if (reason === "" && kind === "outcome-unknown") {
    return "The write may or may not have been applied. It is safe to retry.";
  }
  if (reason === "" && (kind === "unavailable" || kind === "deadline-exceeded")) {
    return "The node is not responding. This page retries automatically.";
  }
  return ADVICE[reason] ?? "";
}

// The common exports of both entry points, besides their `Client`.

export { aggregate, type AggregateGroup, type AggregateOptions, type FieldTotals } from "./aggregate.js";
export type { Cache, CacheOptions } from "./cache.js";
export type { CallOptions, Channel } from "./calls.js";
export type {
  BatchPutOptions,
  ClientOptions,
  CommentOptions,
  Consistency,
  CountOptions,
  DeleteOptions,
  DeleteRangeOptions,
  Entries,
  GetOptions,
  ListFolderOptions,
  PatchOptions,
  PutOptions,
  RangeOptions,
  ReadOptions,
  ScanOptions,
  Stats,
  TouchOptions,
  TransactOptions,
  WriteOptions,
} from "./client-options.js";
export type { BatchHandler, ConsumeOptions } from "./consumer.js";
export type { Comparison, FieldTest, JsonPatchOperation, QueryOptions } from "./documents.js";
export { Entry } from "./entry.js";
export { KvError, type KvErrorCode, type KvErrorKind } from "./errors.js";
export { descending, each, nocase, time } from "./expressions.js";
export type { FeedBatch, FeedChange, FeedInfo } from "./feed-types.js";
export { changeFeeds, type ChangeFeeds, type CreateFeedOptions } from "./feeds.js";
export { keyHistory, type ApplyRollbackOptions, type EnableHistoryOptions, type HistoryOptions } from "./history.js";
export type { HistoryPattern, KeyHistory, PurgeHistoryOptions, RangeAtOptions, RollbackOptions } from "./history.js";
export type { HistoryOperation, HistoryPolicy, KeyVersion, RollbackPlan, RollbackStep } from "./history-types.js";
export type { CallHook, CallObserver } from "./hook.js";
export { PermanentError, type Claim, type Job } from "./job.js";
export type { GetLeaseOptions, Lease, LeaseDetails, LeaseInfo, ListLeasesOptions } from "./lease.js";
export type { CampaignOptions, Election, Leadership, Lock, LockOptions } from "./lock.js";
export type { WaitOptions } from "./long-poll.js";
export { ExactNumber } from "./numbers.js";
export type { CreateIndexOptions, CreatePatternIndexOptions, IndexInfo, MembershipTest, QueryPage, QueryPlan } from "./queries.js";
export type { DocumentQueryOptions, QueryCountOptions, QueryPageOptions } from "./queries.js";
export { jobQueues, type ClaimJobsOptions, type FailJobOptions, type JobQueues, type ListQueuesOptions } from "./queues.js";
export type { QueueInfo, RenewClaimsOptions, RetryDeadJobsOptions } from "./queues.js";
export type { TypedEntry } from "./schema.js";
export type { AddOptions, ExpiryOptions, Transaction } from "./transact.js";
export type { Condition, Content, EnqueueOptions, JobOptions, Operation, OperationResult, TxnOptions, TxnResult } from "./txn.js";
export { unchanged } from "./txn.js";
export { typed, type TypedChange, type TypedClient, type TypedQueryPage, type TypedTransaction } from "./typed.js";
export type { TypedCacheOptions, TypedOptions } from "./typed.js";
export type { StandardSchema } from "./validator.js";
export { applyChange, type Change, type GoneChange, type Notice, type PutChange, type WatchOptions } from "./watch.js";
export type { FilteredChange, FilteredWatchOptions, UnmatchedChange } from "./watch.js";
export type { JobHandler, WorkOptions } from "./worker.js";

// Compiles only if the current declarations can replace the released ones. It lists every type that the release exports.

import type * as CurrentBrowser from "./current/src/browser.js";
import type * as Current from "./current/src/node.js";
import type * as CurrentTesting from "./current/src/testing.js";
import type * as ReleasedBrowser from "./released/src/browser.js";
import type * as Released from "./released/src/node.js";
import type * as ReleasedTesting from "./released/src/testing.js";

type Check<Result extends true> = Result;
type Assignable<From, To> = [From] extends [To] ? true : false;

/** The keys of all members of a union. Assignability alone would miss the removal of an optional property. */
type Keys<T> = T extends unknown ? keyof T : never;

/** Turns methods into function properties, because TypeScript lets a method narrow its parameters. */
type Strict<T> = { [K in keyof T]: T[K] extends (...args: infer A) => infer R ? (...args: A) => R : T[K] };

/** Programs create these values, so the type may only widen. */
type Input<Old, New> = Assignable<Old, New> | Assignable<Keys<Old>, Keys<New>>;

/** Programs match these values exhaustively and create them in mocks, so the type may only gain optional properties. */
type Output<Old, New> = Input<Old, New> | Assignable<New, Old>;

/** Programs only use these objects, so the type may gain members. */
type Api<Old, New> = Assignable<New, Old> | Assignable<New, Strict<Old>> | Assignable<keyof Old, keyof New>;

export type Checks = [
  Check<Api<typeof Released, typeof Current>>,
  Check<Api<typeof ReleasedBrowser, typeof CurrentBrowser>>,
  Check<Api<typeof ReleasedTesting, typeof CurrentTesting>>,
  Check<Api<Released.Cache, Current.Cache>>,
  Check<Api<Released.Client, Current.Client>>,
  Check<Api<Released.Election, Current.Election>>,
  Check<Api<Released.Entry, Current.Entry>>,
  Check<Api<Released.KeyHistory, Current.KeyHistory>>,
  Check<Api<Released.KvError, Current.KvError>>,
  Check<Api<Released.Leadership, Current.Leadership>>,
  Check<Api<Released.Lease, Current.Lease>>,
  Check<Api<Released.Lock, Current.Lock>>,
  Check<Api<Released.Transaction, Current.Transaction>>,
  Check<Api<Released.TypedClient<string>, Current.TypedClient<string>>>,
  Check<Api<Released.TypedEntry<string>, Current.TypedEntry<string>>>,
  Check<Api<Released.TypedTransaction<string>, Current.TypedTransaction<string>>>,
  Check<Api<ReleasedTesting.TestServer, CurrentTesting.TestServer>>,

  Check<Input<Released.AggregateOptions, Current.AggregateOptions>>,
  Check<Input<Released.ApplyRollbackOptions, Current.ApplyRollbackOptions>>,
  Check<Input<Released.BatchPutOptions, Current.BatchPutOptions>>,
  Check<Input<Released.CacheOptions, Current.CacheOptions>>,
  Check<Input<Released.CallOptions, Current.CallOptions>>,
  Check<Input<Released.CampaignOptions, Current.CampaignOptions>>,
  Check<Input<Released.Channel, Current.Channel>>,
  Check<Input<Released.ClientOptions, Current.ClientOptions>>,
  Check<Input<Released.CommentOptions, Current.CommentOptions>>,
  Check<Input<Released.Comparison, Current.Comparison>>,
  Check<Input<Released.Condition, Current.Condition>>,
  Check<Input<Released.Consistency, Current.Consistency>>,
  Check<Input<Released.Content, Current.Content>>,
  Check<Input<Released.CountOptions, Current.CountOptions>>,
  Check<Input<Released.CreateIndexOptions, Current.CreateIndexOptions>>,
  Check<Input<Released.CreatePatternIndexOptions, Current.CreatePatternIndexOptions>>,
  Check<Input<Released.DeleteOptions, Current.DeleteOptions>>,
  Check<Input<Released.DeleteRangeOptions, Current.DeleteRangeOptions>>,
  Check<Input<Released.DocumentQueryOptions, Current.DocumentQueryOptions>>,
  Check<Input<Released.EnableHistoryOptions, Current.EnableHistoryOptions>>,
  Check<Input<Released.Entries<string>, Current.Entries<string>>>,
  Check<Input<Released.ExpiryOptions, Current.ExpiryOptions>>,
  Check<Input<Released.FieldTest, Current.FieldTest>>,
  Check<Input<Released.FilteredWatchOptions, Current.FilteredWatchOptions>>,
  Check<Input<Released.GetLeaseOptions, Current.GetLeaseOptions>>,
  Check<Input<Released.GetOptions, Current.GetOptions>>,
  Check<Input<Released.HistoryOptions, Current.HistoryOptions>>,
  Check<Input<Released.JsonPatchOperation, Current.JsonPatchOperation>>,
  Check<Input<Released.ListFolderOptions, Current.ListFolderOptions>>,
  Check<Input<Released.ListLeasesOptions, Current.ListLeasesOptions>>,
  Check<Input<Released.LockOptions, Current.LockOptions>>,
  Check<Input<Released.MembershipTest, Current.MembershipTest>>,
  Check<Input<Released.Operation, Current.Operation>>,
  Check<Input<Released.PatchOptions, Current.PatchOptions>>,
  Check<Input<Released.PutOptions, Current.PutOptions>>,
  Check<Input<Released.QueryCountOptions, Current.QueryCountOptions>>,
  Check<Input<Released.QueryOptions, Current.QueryOptions>>,
  Check<Input<Released.QueryPageOptions, Current.QueryPageOptions>>,
  Check<Input<Released.RangeOptions, Current.RangeOptions>>,
  Check<Input<Released.ReadOptions, Current.ReadOptions>>,
  Check<Input<Released.RollbackOptions, Current.RollbackOptions>>,
  Check<Input<Released.ScanOptions, Current.ScanOptions>>,
  Check<Input<Released.StandardSchema, Current.StandardSchema>>,
  Check<Input<Released.TouchOptions, Current.TouchOptions>>,
  Check<Input<Released.TransactOptions, Current.TransactOptions>>,
  Check<Input<Released.TxnOptions, Current.TxnOptions>>,
  Check<Input<Released.WatchOptions, Current.WatchOptions>>,
  Check<Input<Released.WriteOptions, Current.WriteOptions>>,
  Check<Input<ReleasedTesting.TestServerOptions, CurrentTesting.TestServerOptions>>,

  Check<Output<Released.AggregateGroup, Current.AggregateGroup>>,
  Check<Output<Released.Change, Current.Change>>,
  Check<Output<Released.FieldTotals, Current.FieldTotals>>,
  Check<Output<Released.FilteredChange, Current.FilteredChange>>,
  Check<Output<Released.GoneChange, Current.GoneChange>>,
  Check<Output<Released.HistoryOperation, Current.HistoryOperation>>,
  Check<Output<Released.HistoryPolicy, Current.HistoryPolicy>>,
  Check<Output<Released.IndexInfo, Current.IndexInfo>>,
  Check<Output<Released.KeyVersion, Current.KeyVersion>>,
  Check<Output<Released.KvErrorCode, Current.KvErrorCode>>,
  Check<Output<Released.KvErrorKind, Current.KvErrorKind>>,
  Check<Output<Released.LeaseDetails, Current.LeaseDetails>>,
  Check<Output<Released.LeaseInfo, Current.LeaseInfo>>,
  Check<Output<Released.Notice, Current.Notice>>,
  Check<Output<Released.OperationResult, Current.OperationResult>>,
  Check<Output<Released.PutChange, Current.PutChange>>,
  Check<Output<Released.QueryPage, Current.QueryPage>>,
  Check<Output<Released.QueryPlan, Current.QueryPlan>>,
  Check<Output<Released.RollbackPlan, Current.RollbackPlan>>,
  Check<Output<Released.RollbackStep, Current.RollbackStep>>,
  Check<Output<Released.Stats, Current.Stats>>,
  Check<Output<Released.TxnResult, Current.TxnResult>>,
  Check<Output<Released.TypedChange<string>, Current.TypedChange<string>>>,
  Check<Output<Released.TypedQueryPage<string>, Current.TypedQueryPage<string>>>,
  Check<Output<Released.UnmatchedChange, Current.UnmatchedChange>>,
];

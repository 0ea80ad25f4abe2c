package io.github.kvstore.client;

/** One page of a count or an aggregation. The token is empty on the last page. */
record PartialResult<T>(T value, String nextPageToken) {}

package io.github.kvstore.client;

/** The count of one page, and the token of the next page, which is empty after the last page. */
record PartialCount(long count, String nextPageToken) {}

//! Reads ranges for `Range` and `RangeStream`, within the client's share of memory.
//!
//! A read waits for the memory of its first page. If it has more than a page of records, it becomes
//! a large read (`budget/large_reads`), which starts over after waiting whenever it cannot grow.

use futures::{Stream, stream};
use kvstore_core::command::etcd::{RangeQuery, RangeResult, Record};
use kvstore_db::budget::Charge;
use kvstore_db::router::{EtcdFailure, RangeReader, Router};
use kvstore_db::state_machine::etcd::PAGE_BYTES;
use kvstore_net::proto::etcd::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use tonic::Status;

use super::convert::readable;
use super::errors::to_status;
use super::{EtcdService, request, response};
use crate::call::Call;

/// A message of `RangeStream` ends once it has this size, so that it stays below the 4 MiB that
/// gRPC clients accept by default.
const CHUNK_BYTES: usize = 1 << 20;

/// A value of up to this size does not wait behind reads that need a whole page.
const SMALL_VALUE_BYTES: usize = 64 << 10;

/// A read that starts over reserves this multiple of what it needed, so that it rarely does so again.
const GROWTH_FACTOR: usize = 3;

impl EtcdService {
    /// Reads a whole range.
    pub(super) async fn read_range(
        &self,
        request: &RangeRequest,
        call: &Call,
    ) -> Result<RangeResponse, Status> {
        let query = request::query(request);
        let router = self.authorize(&call.caller, readable(&call.caller, &query.span))?;
        let freshness = request::freshness(request.serializable);
        let is_single = !query.span.is_range();
        let reserved = if is_single { 0 } else { self.page_bytes(&query) };
        call.memory.reserve_response(reserved, call.deadline).await.map_err(to_status)?;

        let mut reader = RangeReader::new(query, freshness);
        let mut records = reader.next(router, call.deadline).await.map_err(to_status)?;
        let bytes = size_bytes(&records);
        let fits = || {
            bytes <= SMALL_VALUE_BYTES && call.memory.fits_response(bytes)
                || call.memory.try_reserve_response(bytes)
        };
        if is_single && !fits() {
            // The size of a value is known only after reading it. Drop the value while waiting for
            // that much memory, and then read the key again.
            records.clear();
            call.memory.reserve_response(bytes, call.deadline).await.map_err(to_status)?;
            reader = RangeReader::new(request::query(request), freshness);
            records = reader.next(router, call.deadline).await.map_err(to_status)?;
        }

        if !reader.is_done() {
            let rest = read_remaining_pages(router, request, call, &mut reader, records);
            records = Box::pin(rest).await.map_err(to_status)?;
        }

        let result = RangeResult { records, count: reader.count(), more: reader.has_more() };
        let response = response::range(self.header(reader.revision()), request, result);
        Ok(call.memory.hold(response))
    }

    /// Returns the largest size that one page of `query` can have.
    fn page_bytes(&self, query: &RangeQuery) -> usize {
        if query.count_only {
            return 0;
        }

        let limits = self.api.limits();
        let record = limits.key_bytes + if query.reads_values() { limits.value_bytes } else { 0 };
        usize::try_from(query.limit).unwrap_or(usize::MAX).saturating_mul(record).min(PAGE_BYTES)
    }

    /// Starts to stream a range in key order. The first page is read at once, so that most errors
    /// precede the response.
    pub(super) async fn stream_range(
        &self,
        request: RangeRequest,
        call: Call,
    ) -> Result<RangeChunks, Status> {
        let query = request::query(&request);
        let reader = RangeReader::new(query.clone(), request::freshness(request.serializable));
        let mut chunks = RangeChunks {
            service: self.clone(),
            request,
            query,
            call,
            reader,
            records: Vec::new().into_iter(),
            page: None,
        };

        chunks.read_page().await?;
        Ok(chunks)
    }
}

/// Returns all records of a range, given those of its first page. Replaces `reader` to start over.
async fn read_remaining_pages(
    router: &Router,
    request: &RangeRequest,
    call: &Call,
    reader: &mut RangeReader,
    mut records: Vec<Record>,
) -> Result<Vec<Record>, EtcdFailure> {
    let mut bytes = size_bytes(&records);

    while !reader.is_done() {
        let held = bytes + reader.buffered_bytes();
        let needed = held + PAGE_BYTES;
        call.memory.check_large(held)?;

        if held >= PAGE_BYTES && !call.memory.try_reserve_large(needed) {
            let freshness = request::freshness(request.serializable);
            *reader = RangeReader::new(request::query(request), freshness);
            records = Vec::new();
            bytes = 0;
            call.memory.reserve_large(needed, GROWTH_FACTOR * needed, call.deadline).await?;
        }

        let page = reader.next(router, call.deadline).await?;
        bytes += size_bytes(&page);
        records.extend(page);
    }
    Ok(records)
}

/// The state of a `RangeStream` call.
pub(super) struct RangeChunks {
    service: EtcdService,
    request: RangeRequest,
    query: RangeQuery,
    call: Call,
    reader: RangeReader,
    /// The unsent records of the current page.
    records: std::vec::IntoIter<Record>,
    /// The memory of the current page.
    page: Option<Charge>,
}

impl RangeChunks {
    pub(super) fn into_stream(self) -> impl Stream<Item = Result<RangeStreamResponse, Status>> {
        stream::try_unfold(Some(self), |state| async move {
            let Some(mut chunks) = state else { return Ok(None) };
            let response = chunks.next().await?;
            let rest = response.header.is_none().then_some(chunks);
            Ok(Some((RangeStreamResponse { range_response: Some(response) }, rest)))
        })
    }

    /// Returns the next message. Only the last one has a header, a count and `more`.
    async fn next(&mut self) -> Result<RangeResponse, Status> {
        while self.records.len() == 0 && !self.reader.is_done() {
            self.read_page().await?;
        }

        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(record) = self.records.next()
        {
            bytes += record.size_bytes();
            records.push(record);
        }

        let kvs = response::key_values(&self.request, records);
        if self.records.len() > 0 || !self.reader.is_done() {
            return Ok(RangeResponse { kvs, ..RangeResponse::default() });
        }
        Ok(RangeResponse {
            header: self.service.header(self.reader.revision()),
            kvs,
            more: self.reader.has_more(),
            count: self.reader.count().cast_signed(),
        })
    }

    /// Reads the next page. The caller is authorized again, because a stream can outlast its role.
    async fn read_page(&mut self) -> Result<(), Status> {
        let Self { service, query, call, .. } = self;
        service.api.check_serving().map_err(to_status)?;
        service.api.renew(&mut call.caller).map_err(to_status)?;
        let router = service.authorize(&call.caller, readable(&call.caller, &query.span))?;

        let deadline = service.deadline();
        self.page = None;
        if let Some(account) = call.memory.account() {
            let reserved = account.reserve(service.page_bytes(query), deadline).await;
            self.page = Some(reserved.map_err(to_status)?);
        }

        let records = self.reader.next(router, deadline).await.map_err(to_status)?;
        if let Some(page) = &mut self.page {
            page.set(size_bytes(&records));
        }
        self.records = records.into_iter();
        Ok(())
    }
}

pub(super) fn size_bytes(records: &[Record]) -> usize {
    records.iter().map(Record::size_bytes).sum()
}

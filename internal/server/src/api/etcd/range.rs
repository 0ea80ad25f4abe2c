//! Reads ranges for `Range` and `RangeStream`, within the client's share of memory.
//!
//! A read waits for the memory of its first page. It fails if a later page does not fit, because
//! reads that wait while they hold memory could block each other.

use futures::{Stream, stream};
use tonic::Status;

use super::convert::readable;
use super::errors::to_status;
use super::{EtcdService, request, response};
use crate::api::call::Call;
use crate::api::memory::COVERED_BYTES;
use crate::budget::{Charge, Share};
use crate::command::etcd::{RangeQuery, RangeResult, Record};
use crate::proto::etcd::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use crate::router::RangeReader;
use crate::state_machine::etcd::PAGE_BYTES;

/// A message of `RangeStream` ends once it has this size, so that it stays below the 4 MiB that
/// gRPC clients accept by default.
const CHUNK_BYTES: usize = 1 << 20;

impl EtcdService {
    /// Reads a whole range.
    pub(super) async fn read_range(
        &self,
        request: &RangeRequest,
        call: &Call,
    ) -> Result<RangeResponse, Status> {
        let query = request::query(request);
        let router = self.authorize(&call.caller, readable(&query.span))?;
        let freshness = request::freshness(request.serializable);
        let is_single = !query.span.is_range();
        let reserved = if is_single { 0 } else { self.page_bytes(&query) };
        call.memory.reserve_response(reserved, call.deadline).await.map_err(to_status)?;

        let mut reader = RangeReader::new(query, freshness);
        let mut records = reader.next(router, call.deadline).await.map_err(to_status)?;
        let mut bytes = size_bytes(&records);
        if is_single && !call.memory.try_reserve_response(bytes) {
            // The size of a value is known only after reading it. Drop the value while waiting for
            // that much memory, and then read the key again.
            records.clear();
            call.memory.reserve_response(bytes, call.deadline).await.map_err(to_status)?;
            reader = RangeReader::new(request::query(request), freshness);
            records = reader.next(router, call.deadline).await.map_err(to_status)?;
        }

        let mut charges = Vec::new();
        let mut charged = 0;
        while !reader.is_done() {
            let held = bytes + reader.buffered_bytes();
            if let Some(account) = call.memory.account().filter(|_| held > charged) {
                charges
                    .push(account.charge(held - charged, Share::ThreeQuarters).map_err(to_status)?);
                charged = held;
            }

            let page = Box::pin(reader.next(router, call.deadline)).await.map_err(to_status)?;
            bytes += size_bytes(&page);
            records.extend(page);
        }

        let result = RangeResult { records, count: reader.count(), more: reader.has_more() };
        let response = response::range(self.header(reader.revision()), request, result);
        Ok(if reserved.max(bytes) > COVERED_BYTES { call.memory.hold(response) } else { response })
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
        let router = service.authorize(&call.caller, readable(&query.span))?;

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

fn size_bytes(records: &[Record]) -> usize {
    records.iter().map(Record::size_bytes).sum()
}

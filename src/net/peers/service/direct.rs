//! The server side of a direct lane (see `wire`): the greeting, the handshake, and one message
//! stream.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tonic::Status;

use super::PeerService;
use super::handshakes::{HANDSHAKE_TIMEOUT, Handshake};
use crate::peers::tls_info::TlsInfo;
use crate::peers::wire::{Io, Reader, Writer, greet};
use crate::proto::raft::{ExchangeResponse, handshake_response};

/// The server closes a connection that has been idle for this long. The client's idle timeout is
/// much shorter.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long to wait for the client to read the last packets and disconnect.
const LINGER_MAX: Duration = Duration::from_secs(1);

/// Like [`PeerService::serve_direct`], and records that the peer has connected from `source`.
pub async fn serve_direct_from(
    service: PeerService,
    io: Box<dyn Io>,
    secured: Option<TlsInfo>,
    source: IpAddr,
) {
    service.serve_lane(io, secured, Some(source)).await;
}

impl PeerService {
    /// Serves a connection that starts with [`GREETING`](crate::peers::GREETING), until it closes or the
    /// node stops. `secured` is set if the connection uses TLS.
    pub async fn serve_direct(self, io: Box<dyn Io>, secured: Option<TlsInfo>) {
        self.serve_lane(io, secured, None).await;
    }

    async fn serve_lane(self, io: Box<dyn Io>, secured: Option<TlsInfo>, source: Option<IpAddr>) {
        let stopping = &self.0.stopping;
        let greeted = timeout(HANDSHAKE_TIMEOUT, greet(io, SILENCE_MAX));
        let Some(Ok(Some((mut reader, mut writer)))) = stopping.run_until_cancelled(greeted).await
        else {
            return;
        };
        let welcomed = self.welcome(&mut reader, &mut writer, secured);
        let token = stopping.run_until_cancelled(welcomed).await;
        let served = async {
            let token = token.ok_or_else(|| self.0.stopping_rejection())??;
            reader.mark_authenticated();
            let replies = self.replies(&token, source, reader.messages())?;
            // An empty response signals to the client that the stream is open.
            writer.send(&ExchangeResponse::default()).await?;
            writer.send_all(replies).await
        };
        let served: Result<(), Status> = served.await;
        if let Err(status) = served
            && let Err(status) = writer.send_rejection(status).await
        {
            return tracing::debug!(why = status.message(), "incoming peer connection closed");
        }
        // Ignore a timeout, because the client may be gone.
        let _ = timeout(LINGER_MAX, reader.drain()).await;
    }

    /// Runs the handshake and returns the session token.
    async fn welcome(
        &self,
        reader: &mut Reader,
        writer: &mut Writer,
        secured: Option<TlsInfo>,
    ) -> Result<Bytes, Status> {
        let mut handshake = Handshake::begin(&self.0, secured)?;
        let mut token = Bytes::new();
        while let Some(answer) = handshake.answer(&mut reader.messages()).await? {
            writer.send(&answer).await?;
            if let Some(handshake_response::Step::Welcome(welcome)) = answer.step {
                token = welcome.token;
            }
        }
        Ok(token)
    }
}

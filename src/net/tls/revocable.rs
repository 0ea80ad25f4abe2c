//! Closes open TLS connections whose remote certificate is no longer trusted.
//!
//! TLS verifies certificates only during the handshake. [`Revocable`] verifies the remote
//! certificate again whenever `ca.crt` or `ca.crl` changes, and fails all reads and writes if it is
//! rejected. This ends everything on the connection, whatever the protocol, and makes a
//! legitimate client reconnect with its new certificate.

use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{client, server};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::trust::{Trust, Usage};
use super::{NodeFiles, NodeSecurity};

/// A TLS stream whose remote certificate can be verified after the handshake.
pub trait Certified {
    /// Returns the remote certificate chain, if the handshake verified one.
    fn verified_chain(&self, security: &NodeSecurity) -> Option<&[CertificateDer<'static>]>;

    /// True if the CAs in `files` accept `chain` at `time`.
    fn is_trusted(files: &NodeFiles, chain: &[CertificateDer<'_>], time: UnixTime) -> bool;
}

impl<T> Certified for server::TlsStream<T> {
    fn verified_chain(&self, _: &NodeSecurity) -> Option<&[CertificateDer<'static>]> {
        self.get_ref().1.peer_certificates()
    }

    fn is_trusted(files: &NodeFiles, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        files.trust.verify_chain(chain, Usage::Client, time).is_ok()
    }
}

impl<T> Certified for client::TlsStream<T> {
    fn verified_chain(&self, security: &NodeSecurity) -> Option<&[CertificateDer<'static>]> {
        self.get_ref().1.peer_certificates().filter(|_| security.expected().peer_certificates)
    }

    fn is_trusted(files: &NodeFiles, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        files.trust.verify_chain(chain, Usage::Server, time).is_ok()
    }
}

/// Detects changes of the trusted CAs for one connection.
pub struct TrustWatch {
    security: Arc<NodeSecurity>,
    /// Cancelled when the trusted CAs change, which means that the remote certificate must be
    /// verified again.
    replaced: CancellationToken,
    /// The CAs and lists with which the certificate was last verified.
    trust: Arc<Trust>,
}

impl TrustWatch {
    /// Starts watching. Must be called before the TLS configuration for the handshake is loaded, so
    /// that a reload during the handshake is not missed.
    pub fn new(security: &Arc<NodeSecurity>) -> Self {
        let replaced = security.authorities_replaced();
        let trust = Arc::clone(&security.current().trust);
        Self { security: Arc::clone(security), replaced, trust }
    }

    /// Wraps a stream that has completed its handshake.
    pub fn guard<S: Certified>(self, stream: S) -> Revocable<S> {
        let guard = stream.verified_chain(&self.security).is_some().then(|| Guard {
            wakeup: Box::pin(self.replaced.clone().cancelled_owned()),
            watch: self,
            opened: UnixTime::now(),
        });
        Revocable { stream, guard }
    }
}

struct Guard {
    watch: TrustWatch,
    /// Wakes the reader of an idle connection when the CAs are replaced.
    wakeup: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The time at which the connection opened. The certificate is always verified as of this time,
    /// because the connection's owner closes it gracefully when the certificate expires.
    opened: UnixTime,
}

impl Guard {
    /// Verifies the certificate of `stream` if the CAs have changed since the last verification.
    fn check<S: Certified>(&mut self, stream: &S) -> io::Result<()> {
        let TrustWatch { security, replaced, trust } = &mut self.watch;
        if !replaced.is_cancelled() {
            return Ok(());
        }
        let next = security.authorities_replaced();
        let chain = stream.verified_chain(security).unwrap_or_default();
        let files = security.current();
        let aborted = |message| Err(io::Error::new(io::ErrorKind::ConnectionAborted, message));
        if !S::is_trusted(&files, chain, self.opened) {
            return aborted(
                "the remote certificate was revoked, or its CA is unfit or was removed from ca.crt",
            );
        }

        // The owner would close the connection too late if the path now expires earlier.
        let ends = |trust: &Trust| {
            trust.verify_chain(chain, Usage::Client, self.opened).ok().map(|it| it.ends)
        };
        if ends(&files.trust) < ends(trust) {
            return aborted("the CA of the remote certificate now expires earlier");
        }

        *trust = Arc::clone(&files.trust);
        *replaced = next;
        Ok(())
    }
}

/// A TLS stream that fails once its remote certificate is no longer trusted.
pub struct Revocable<S> {
    stream: S,
    /// `None` if the connection does not depend on a remote certificate.
    guard: Option<Guard>,
}

impl<S: Certified> Revocable<S> {
    /// Checks that the remote certificate is still trusted. This also runs before writes, because a
    /// connection that streams a response may never read again.
    fn check(&mut self) -> io::Result<()> {
        self.guard.as_mut().map_or(Ok(()), |guard| guard.check(&self.stream))
    }
}

impl<S> Deref for Revocable<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.stream
    }
}

impl<S> DerefMut for Revocable<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.stream
    }
}

impl<S: Certified + AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, guard } = self.get_mut();
        if let Some(guard) = guard {
            while guard.wakeup.as_mut().poll(context).is_ready() {
                guard.check(stream)?;
                guard.wakeup.set(guard.watch.replaced.clone().cancelled_owned());
            }
        }
        Pin::new(stream).poll_read(context, buffer)
    }
}

impl<S: Certified + AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

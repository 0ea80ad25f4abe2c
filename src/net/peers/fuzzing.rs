//! The fuzz target for the reader of a direct lane. It is built only for the fuzzer in `fuzz/` and
//! for the tests that replay the seed corpus.
//!
//! The input is what a peer sends after its greeting. The target checks that the reader does not
//! panic or hang, that its result does not depend on how the network splits the bytes, and that
//! every accepted message round-trips.

use std::fmt::Debug;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join;
use tokio::io::{AsyncWriteExt as _, duplex, sink};

use crate::peers::handshake::ServerHandshake;
use crate::peers::wire::{GREETING, greet};
use crate::proto::peer_codec::{PeerMessage, decode};
use crate::proto::raft::{ExchangeRequest, HandshakeRequest, HandshakeResponse, handshake_request};

/// The input is read a second time in pieces of this size, which is small enough to split the
/// 4-byte length prefixes.
const PIECE_BYTES: usize = 3;

/// The messages that a reader returned, and the error that stopped it. There is no error if the
/// reader reached an end packet.
type Outcome<M> = (Vec<M>, Option<String>);

/// Decodes `data` as handshake requests, as handshake responses, and as messages from an
/// authenticated peer.
pub fn peer_lane(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime starts").block_on(async {
        check::<ExchangeRequest>(data, true).await;
        check::<HandshakeResponse>(data, false).await;
        for request in check::<HandshakeRequest>(data, false).await {
            if let Some(handshake_request::Step::Hello(hello)) = request.step {
                // The server parses the hello message before the client is authenticated, so it
                // must handle arbitrary input.
                let _ = ServerHandshake::new(hello, false);
            }
        }
    });
}

/// Checks the properties of the reader, and returns the messages that it accepted.
async fn check<M: PeerMessage + PartialEq + Debug>(data: &[u8], is_authenticated: bool) -> Vec<M> {
    let at_once = read::<M>(data, GREETING.len() + data.len(), is_authenticated).await;
    assert_eq!(read(data, PIECE_BYTES, is_authenticated).await, at_once);
    for message in &at_once.0 {
        assert_eq!(decode::<M>(message.encode_to_vec().into()).as_ref(), Some(message));
    }
    at_once.0
}

/// Sends `data` in pieces and then disconnects.
async fn read<M: PeerMessage>(data: &[u8], piece: usize, is_authenticated: bool) -> Outcome<M> {
    let (near, mut far) = duplex(piece);
    let send = async move {
        // The write fails if the reader stops early.
        let _ = far.write_all(&[&GREETING[..], data].concat()).await;
    };
    let receive = async move {
        let greeted = greet(Box::new(tokio::io::join(near, sink())), Duration::from_hours(1));
        let (mut reader, _writer) = greeted.await.expect("the greeting is valid");
        if is_authenticated {
            reader.mark_authenticated();
        }
        let mut messages = Vec::new();
        loop {
            match reader.messages().next().await {
                Some(Ok(message)) => messages.push(message),
                Some(Err(status)) => return (messages, Some(status.message().to_owned())),
                None => return (messages, None),
            }
        }
    };
    join(send, receive).await.1
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    use super::*;

    const TARGETS: [(&str, Target); 1] = [("peer_lane", peer_lane)];

    #[tokio::test]
    async fn seeds_reach_the_message_decoders() {
        let seed = |name: &str| {
            let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/peer_lane");
            std::fs::read(format!("{corpus}/{name}")).expect("the seed exists")
        };
        assert_eq!(check::<ExchangeRequest>(&seed("frames"), true).await.len(), 2);
        assert_eq!(check::<HandshakeResponse>(&seed("welcome"), false).await.len(), 2);
        let step = check::<HandshakeRequest>(&seed("hello"), false).await.remove(0).step;
        let Some(handshake_request::Step::Hello(hello)) = step else { panic!("{step:?}") };
        ServerHandshake::new(hello, false).expect("the hello is valid");
    }

    #[test]
    fn every_seed_and_mutation_is_rejected_or_read() {
        run_seeds(&TARGETS);
        run_mutations(&TARGETS);
    }
}

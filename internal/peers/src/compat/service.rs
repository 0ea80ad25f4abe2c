//! The released gRPC trait of the peer service.

use tonic::Streaming;

use crate::exchange::Exchange;
use crate::service::{PeerService, Steps};

kvstore_internal_net::implement_released_service!(RaftService for PeerService {
    type HandshakeStream = Steps<released::HandshakeResponse>;
    type ExchangeStream = Exchange<Streaming<released::ExchangeRequest>>;
    type SendFilesStream = Steps<released::SendFilesResponse>;
});

//! Tests of the direct lane protocol over in-memory connections: encoding, timeouts, size limits
//! and arbitrary input.

use futures::{TryStreamExt as _, stream};
use proptest::prelude::*;
use tokio::io::{DuplexStream, duplex};

use super::*;
use crate::peers::Reason;
use crate::proto::raft::{ExchangeRequest, Frame};

const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Returns one end of a direct lane, and the raw stream of the other end, after the greetings have
/// been exchanged.
async fn lane() -> (Reader, Writer, DuplexStream) {
    let (near, mut far) = duplex(1 << 20);
    far.write_all(GREETING).await.expect("the write succeeds");
    let (reader, writer) = greet(Box::new(near), SILENCE_MAX).await.expect("it was greeted");
    far.read_exact(&mut [0; GREETING.len()]).await.expect("it has greeted");
    (reader, writer, far)
}

fn frame(id: u64) -> Frame {
    Frame { id, ..Frame::default() }
}

async fn all(reader: &mut Reader) -> Result<Vec<Frame>, String> {
    let frames: Result<_, Status> = reader.messages().try_collect().await;
    frames.map_err(|status| status.message().to_owned())
}

#[tokio::test]
async fn message_and_refusal_have_the_documented_bytes() {
    let (reader, mut writer, mut far) = lane().await;
    writer.send(&frame(7)).await.expect("the write succeeds");
    writer
        .send_rejection(PeerRejection::new(Reason::Busy, "no").into())
        .await
        .expect("the write succeeds");
    drop((reader, writer));
    let mut bytes = Vec::new();
    far.read_to_end(&mut bytes).await.expect("it ends");
    assert_eq!(bytes, b"\0\0\0\x03\0\x08\x07\0\0\0\x0d\x03PEER_BUSY no");
}

#[tokio::test(start_paused = true)]
async fn wrong_greeting_is_detected_without_waiting() {
    for answer in [&b"\0"[..], b"HTTP/1.1 400", b"kvstore lane 2\r\n\r\n"] {
        let (near, mut far) = duplex(100);
        far.write_all(answer).await.expect("the write succeeds");
        let greeted = timeout(SILENCE_MAX, greet(Box::new(near), SILENCE_MAX)).await;
        assert!(greeted.expect("it does not wait").is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn keepalives_keep_an_idle_lane_open_and_carry_the_clock() {
    let (near, far) = duplex(100);
    let greeted = [near, far].map(|io| greet(Box::new(io), SILENCE_MAX));
    let [near, far] = <[_; 2]>::try_from(futures::future::join_all(greeted).await).ok().expect("2");
    let ((mut reader, _), (_, mut writer)) = (near.expect("greeted"), far.expect("greeted"));
    let (told, clock) = tokio::sync::watch::channel(Timestamp::from_millis(0));
    reader.mark_authenticated();
    reader.set_clock_callback(move |time| _ = told.send(time));
    let before = SystemClock.now();
    let late = stream::once(async {
        sleep(10 * SILENCE_MAX).await;
        Ok(frame(1))
    });
    let (read, sent) = tokio::join!(all(&mut reader), writer.send_all(late));
    assert_eq!((read, sent.is_ok()), (Ok(vec![frame(1)]), true));
    assert!(*clock.borrow() >= before);
}

#[tokio::test(start_paused = true)]
async fn read_timeout_resets_on_every_byte() {
    let (mut reader, _writer, mut far) = lane().await;
    let trickle = async {
        for byte in b"\0\0\0\x03\0\x08\x07" {
            sleep(SILENCE_MAX / 4).await;
            far.write_u8(*byte).await.expect("the write succeeds");
        }
    };
    let mut messages = reader.messages::<Frame>();
    let (read, ()) = tokio::join!(messages.next(), trickle);
    assert_eq!(read.and_then(Result::ok), Some(frame(7)));
    let began = Instant::now();
    assert_eq!(all(&mut reader).await, Err("no data received for 2s".to_owned()));
    assert_eq!(began.elapsed(), SILENCE_MAX);
}

#[tokio::test(start_paused = true)]
async fn write_times_out_if_the_peer_does_not_read() {
    let (_reader, mut writer, _far) = lane().await;
    let large = Frame { message: vec![0; 2 << 20].into(), ..frame(1) };
    let status = writer.send(&large).await.expect_err("nobody reads");
    assert_eq!(status.message(), "write blocked for 60s");
}

#[tokio::test]
async fn large_message_is_taken_only_after_the_handshake() {
    let large = Frame { message: vec![0; HANDSHAKE_BYTES_MAX].into(), ..frame(1) };
    let body = large.encode_to_vec();
    let length = u32::try_from(1 + body.len()).expect("it is small").to_be_bytes();
    for is_trusted in [false, true] {
        let (mut reader, _writer, mut far) = lane().await;
        if is_trusted {
            reader.mark_authenticated();
        }
        let packets = [&length[..], &[MESSAGE], &body, b"\0\0\0\x01\x02"].concat();
        far.write_all(&packets).await.expect("the write succeeds");
        assert_eq!(all(&mut reader).await.is_ok(), is_trusted);
    }
}

fn packet(message: &impl Message) -> Vec<u8> {
    let body = message.encode_to_vec();
    let length = u32::try_from(1 + body.len()).expect("it is small").to_be_bytes();
    [&length[..], &[MESSAGE], &body].concat()
}

#[tokio::test]
async fn read_buffer_is_released_after_a_large_packet() {
    let (mut reader, _writer, mut far) = lane().await;
    reader.mark_authenticated();
    let large = Frame { message: vec![0; 2 * KEPT_PACKET_BYTES_MAX].into(), ..frame(1) };
    let packets = [packet(&large), packet(&frame(2))].concat();
    let mut messages = reader.messages::<Frame>();
    let (read, sent) = tokio::join!(messages.next(), far.write_all(&packets));
    sent.expect("the write succeeds");
    assert!(read.and_then(Result::ok) == Some(large));
    assert_eq!(messages.next().await.and_then(Result::ok), Some(frame(2)));
    assert!(!reader.packets.read_buffer_mut().try_reclaim(KEPT_PACKET_BYTES_MAX));
}

#[tokio::test]
async fn message_with_too_many_frames_is_rejected() {
    let (mut reader, _writer, mut far) = lane().await;
    reader.mark_authenticated();
    let request = ExchangeRequest { frames: vec![Frame::default(); 5_000] };
    far.write_all(&packet(&request)).await.expect("the write succeeds");
    assert!(reader.messages::<ExchangeRequest>().next().await.expect("an error").is_err());
}

#[tokio::test]
async fn unauthenticated_peer_may_only_send_messages() {
    for kind in [KEEPALIVE, 9] {
        let (mut reader, _writer, mut far) = lane().await;
        far.write_all(&[0, 0, 0, 1, kind, 0, 0, 0, 1, END]).await.expect("the write succeeds");
        assert!(all(&mut reader).await.is_err());
    }
}

#[tokio::test]
async fn unknown_packet_kind_is_skipped_and_disconnect_is_an_error() {
    let (mut reader, _writer, mut far) = lane().await;
    reader.mark_authenticated();
    far.write_all(b"\0\0\0\x02\x09x\0\0\0\x03\0\x08\x07").await.expect("the write succeeds");
    drop(far);
    assert_eq!(reader.messages().next().await.and_then(Result::ok), Some(frame(7)));
    assert_eq!(all(&mut reader).await, Err("the connection has ended".to_owned()));
}

proptest! {
    #[test]
    fn arbitrary_packets_end_cleanly_only_with_an_end_packet(
        packets in prop::collection::vec((0..5_u8, prop::collection::vec(any::<u8>(), 0..12)), 0..6),
        rest in prop::collection::vec(any::<u8>(), 0..4),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let read = runtime.expect("a runtime").block_on(async {
            let (mut reader, _writer, mut far) = lane().await;
            reader.mark_authenticated();
            for (kind, body) in &packets {
                far.write_u32(1 + u32::try_from(body.len()).expect("a few")).await.expect("room");
                far.write_all(&[&[*kind], &body[..]].concat()).await.expect("the write succeeds");
            }
            far.write_all(&rest).await.expect("the write succeeds");
            drop(far);
            all(&mut reader).await
        });
        prop_assert!(read.is_err() || packets.iter().any(|(kind, _)| *kind == END));
    }
}

//! Tests of the fault table and both queues, in virtual time.

use super::*;
use std::collections::VecDeque;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{advance, timeout};

const PEER: Token = Token(2);
const SECOND: Duration = Duration::from_secs(1);

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Impairs `PEER`, whose UDP port is 2.
fn table(version: u64, loss_percent: u8, delay_ms: u32) -> Table {
    Table::new(
        version,
        vec![Rule::new(PEER, address(2), loss_percent, delay_ms)],
    )
}

fn faults(loss_percent: u8, delay_ms: u32) -> &'static Faults {
    let faults = Box::leak(Box::new(Faults::new()));
    faults.enable();
    faults.set(table(1, loss_percent, delay_ms)).unwrap();
    faults
}

fn heal(faults: &Faults) {
    faults.set(Table::new(9, Vec::new())).unwrap();
}

fn connection(faults: &'static Faults) -> (DuplexStream, FaultyStream<DuplexStream>) {
    let (sender, receiver) = tokio::io::duplex(stream::SEGMENT_LEN_MAX);
    (sender, FaultyStream::new(receiver, faults, Some(PEER)))
}

/// Offers datagrams as (source port, byte), and returns those that are delivered now.
fn deliver(delayed: &mut DelayedDatagrams, sent: &[(u16, u8)]) -> Vec<(u16, u8)> {
    let mut socket = VecDeque::from(sent.to_vec());
    let (mut buffer, mut delivered) = ([0; 8], Vec::new());
    loop {
        let received = delayed.receive(&mut buffer, |buffer| {
            let (port, byte) = socket.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
            buffer[0] = byte;
            Ok((1, address(port)))
        });
        match received {
            Ok((_, from)) => delivered.push((from.port(), buffer[0])),
            Err(_) if socket.is_empty() => return delivered,
            Err(_) => {}
        }
    }
}

#[test]
fn a_table_needs_enabling_and_never_replaces_a_newer_one() {
    let faults = Faults::new();
    assert_eq!(faults.set(table(1, 100, 0)), Err(Disabled));
    assert!(!faults.is_active());
    faults.enable();
    assert!(faults.of_peer(Token(7)).is_cut() && faults.of_address(address(7)).is_cut());
    faults.set(table(2, 20, 5)).unwrap();
    faults.set(table(1, 100, 0)).unwrap();
    assert_eq!(faults.of_peer(PEER).loss_percent, 20);
    assert_eq!(faults.of_address(address(2)).delay_ms, 5);
    assert_eq!(faults.of_peer(Token(7)), Impairment::default());
    heal(&faults);
    assert!(!faults.is_active());
}

#[tokio::test(start_paused = true)]
async fn datagrams_of_one_peer_are_delayed_in_order_until_healed() {
    let faults = faults(0, 1_000);
    let mut delayed = DelayedDatagrams::new(faults);
    assert_eq!(deliver(&mut delayed, &[(2, 1), (3, 2), (2, 3)]), [(3, 2)]);
    advance(SECOND).await;
    assert_eq!(deliver(&mut delayed, &[(2, 4)]), [(2, 1), (2, 3)]);
    heal(faults);
    assert_eq!(deliver(&mut delayed, &[(2, 5)]), [(2, 4), (2, 5)]);
    assert!(delayed.poll_timeout().is_none());
}

#[tokio::test(start_paused = true)]
async fn the_datagram_queue_is_bounded_and_a_partition_empties_it() {
    let faults = faults(0, 1_000);
    let mut delayed = DelayedDatagrams::new(faults);
    deliver(&mut delayed, &vec![(2, 0); 2 * datagrams::QUEUE_LEN_MAX]);
    advance(SECOND).await;
    assert_eq!(
        deliver(&mut delayed, &[(2, 1)]).len(),
        datagrams::QUEUE_LEN_MAX
    );
    faults.set(table(2, 100, 0)).unwrap();
    assert_eq!(deliver(&mut delayed, &[(2, 2), (3, 3)]), [(3, 3)]);
    heal(faults);
    assert_eq!(deliver(&mut delayed, &[]), []);
}

#[test]
fn loss_drops_its_share_of_datagrams() {
    let mut delayed = DelayedDatagrams::new(faults(20, 0));
    let delivered = deliver(&mut delayed, &vec![(2, 0); 10_000]).len();
    // Ten standard deviations.
    assert!((7_600..8_400).contains(&delivered), "{delivered}");
}

#[tokio::test(start_paused = true)]
async fn a_lossy_stream_is_late_but_complete_and_in_order() {
    let (mut sender, mut receiver) = connection(faults(50, 300));
    let sent: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
    let (begun, expected) = (Instant::now(), sent.clone());
    tokio::spawn(async move { sender.write_all(&sent).await });
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).await.unwrap();
    assert!(received == expected);
    assert!(begun.elapsed() >= Duration::from_millis(300) + RETRANSMISSION_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_partition_hides_data_and_the_close_until_it_heals() {
    let faults = faults(100, 0);
    let (mut sender, mut receiver) = connection(faults);
    sender.write_u8(7).await.unwrap();
    drop(sender);
    assert!(timeout(SECOND, receiver.read_u8()).await.is_err());
    assert!(timeout(SECOND, faults.transit(PEER)).await.is_err());
    heal(faults);
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, [7]);
}

#[tokio::test(start_paused = true)]
async fn a_long_partition_blocks_the_sender_and_times_out() {
    let (mut sender, mut receiver) = connection(faults(100, 0));
    let too_much = vec![0; (stream::SEGMENTS_MAX + 2) * stream::SEGMENT_LEN_MAX];
    let begun = Instant::now();
    let sending = tokio::spawn(async move { sender.write_all(&too_much).await });
    let why = receiver.read_u8().await.unwrap_err();
    assert_eq!(why.kind(), io::ErrorKind::TimedOut);
    assert!(begun.elapsed() >= stream::CUT_MAX && !sending.is_finished());
}

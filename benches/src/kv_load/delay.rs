//! Delays packets in user space, because not every kernel has netem.

use anyhow::Result;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

const PACKET_BYTES_MAX: usize = 1 << 16;
const PACKETS_MAX: usize = 1 << 16;

/// Writes each packet of the TUN device on standard input back to it, in order.
pub fn run(delay: Duration) -> Result<()> {
    let mut device = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let (source, (sender, packets)) = (device.try_clone()?, sync_channel(PACKETS_MAX));
    let reader = std::thread::spawn(move || read(source, &sender));
    for (arrived, packet) in packets {
        std::thread::sleep(delay.saturating_sub(arrived.elapsed()));
        device.write_all(&packet)?;
    }
    reader.join().expect("the reader does not panic")
}

fn read(mut device: File, packets: &SyncSender<(Instant, Vec<u8>)>) -> Result<()> {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    while let len @ 1.. = device.read(&mut buffer)? {
        packets.send((Instant::now(), buffer[..len].to_vec()))?;
    }
    Ok(())
}

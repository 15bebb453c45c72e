//! One direction of a network link, for `bench-file-transfer` on kernels without `netem`.
//!
//! `slow_link DELAY_MS MBIT` reads packets from standard input and writes them to standard output.
//! Both are TUN devices. The link queues one round trip of packets, and drops the rest.
#![allow(clippy::disallowed_methods, reason = "it delays packets in real time")]

use std::error::Error;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

/// Packets are delivered in batches of this duration, which saves processor time.
const SLEEP_MIN: Duration = Duration::from_micros(500);
const PACKET_BYTES_MAX: usize = 9_216;

struct Packet {
    arrives_at: Instant,
    bytes: Vec<u8>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let numbers = std::env::args().skip(1).map(|text| text.parse());
    let [delay_ms, mbit] = numbers.collect::<Result<Vec<u64>, _>>()?[..] else {
        return Err("usage: slow_link DELAY_MS MBIT".into());
    };
    let delay = Duration::from_millis(delay_ms);
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || deliver(&receiver, output));
    let mut busy_until = Instant::now();
    let mut buffer = [0; PACKET_BYTES_MAX];
    loop {
        let len = input.read(&mut buffer)?;
        let now = Instant::now();
        if busy_until > now + 2 * delay {
            continue;
        }
        busy_until = busy_until.max(now) + Duration::from_nanos(len as u64 * 8_000 / mbit);
        sender.send(Packet { arrives_at: busy_until + delay, bytes: buffer[..len].to_vec() })?;
    }
}

fn deliver(packets: &Receiver<Packet>, mut output: File) {
    for Packet { arrives_at, bytes } in packets {
        if let Some(left) = arrives_at.checked_duration_since(Instant::now()) {
            thread::sleep(left.max(SLEEP_MIN));
        }
        // A packet that the device refuses is lost.
        let _ = output.write_all(&bytes);
    }
}

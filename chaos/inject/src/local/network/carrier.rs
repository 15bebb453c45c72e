//! The thread that carries packets from machine to machine, now or later or never.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use anyhow::Context;
use chaos_scenario::chance::Chance;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::time::{ClockId, Timespec, clock_gettime};
use tun_rs::SyncDevice;

use super::nth_of;
use super::rules::{LinkRule, fate};
use crate::process::lock;

/// Packets of one machine that are read before the next has its turn.
const TURN: usize = 64;
/// Larger than any packet of a device.
const PACKET_MAX: usize = 2_048;
const IPV4: u8 = 4;

#[derive(Default)]
struct Shared {
    devices: Vec<Arc<SyncDevice>>,
    rules: BTreeMap<u64, LinkRule>,
    rules_made: u64,
    is_over: bool,
}

/// Carries packets until it is dropped.
pub(super) struct Carrier {
    shared: Arc<Mutex<Shared>>,
    wake: Arc<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

impl Carrier {
    pub(super) fn start(seed: u64) -> anyhow::Result<Self> {
        let shared: Arc<Mutex<Shared>> = Arc::default();
        let wake = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let round = Round {
            shared: Arc::clone(&shared),
            wake: Arc::clone(&wake),
            chance: Chance::of(seed, u64::MAX),
            late: BinaryHeap::new(),
            last_due: BTreeMap::new(),
            carried: 0,
        };
        let thread = std::thread::Builder::new().name("links".into()).spawn(|| round.run());
        Ok(Self { shared, wake, thread: Some(thread.context("no thread for the network")?) })
    }

    fn change(&self, change: impl FnOnce(&mut Shared)) {
        change(&mut lock(&self.shared));
        // It cannot fail before it was called 2^64 times.
        let _ = rustix::io::write(&*self.wake, &1_u64.to_ne_bytes());
    }

    pub(super) fn add(&self, device: SyncDevice) {
        self.change(|shared| shared.devices.push(Arc::new(device)));
    }

    pub(super) fn degrade(&self, rule: LinkRule) -> u64 {
        let mut number = 0;
        self.change(|shared| {
            shared.rules_made += 1;
            number = shared.rules_made;
            shared.rules.insert(number, rule);
        });
        number
    }

    pub(super) fn restore(&self, number: u64) {
        self.change(|shared| {
            shared.rules.remove(&number);
        });
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.change(|shared| shared.is_over = true);
        if let Some(thread) = self.thread.take() {
            // It has nothing to tell.
            let _ = thread.join();
        }
    }
}

/// A packet on its way: when it arrives, its number, where, and its bytes.
type LatePacket = Reverse<(u64, u64, usize, Vec<u8>)>;

struct Round {
    shared: Arc<Mutex<Shared>>,
    wake: Arc<OwnedFd>,
    chance: Chance,
    late: BinaryHeap<LatePacket>,
    /// Packets of one pair arrive in order unless a rule says otherwise.
    last_due: BTreeMap<(usize, usize), u64>,
    carried: u64,
}

fn now_micros() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    let parts = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    parts.0.unwrap_or_default() * 1_000_000 + parts.1.unwrap_or_default() / 1_000
}

impl Round {
    fn run(mut self) {
        loop {
            let (devices, rules) = {
                let shared = lock(&self.shared);
                if shared.is_over {
                    return;
                }
                (shared.devices.clone(), shared.rules.values().cloned().collect::<Vec<_>>())
            };
            // Until something changes.
            while !self.await_packets(&devices) {
                for from in 0..devices.len() {
                    self.read(&devices, &rules, from);
                }
                self.deliver(&devices);
            }
        }
    }

    /// Waits for a packet to read or to deliver. True if devices or rules have changed.
    fn await_packets(&self, devices: &[Arc<SyncDevice>]) -> bool {
        let mut all = vec![PollFd::new(&*self.wake, PollFlags::IN)];
        all.extend(devices.iter().map(|it| PollFd::from_borrowed_fd(it.as_fd(), PollFlags::IN)));
        let due = self.late.peek().map(|Reverse((at, ..))| at.saturating_sub(now_micros()));
        let timeout = due.map(|micros| Timespec {
            tv_sec: i64::try_from(micros / 1_000_000).unwrap_or_default(),
            tv_nsec: i64::try_from(micros % 1_000_000 * 1_000).unwrap_or_default(),
        });
        // An interrupted wait is a short one.
        let _ = poll(&mut all, timeout.as_ref());
        let mut count = [0; 8];
        rustix::io::read(&*self.wake, &mut count).is_ok()
    }

    fn read(&mut self, devices: &[Arc<SyncDevice>], rules: &[LinkRule], from: usize) {
        let mut packet = [0; PACKET_MAX];
        for _ in 0..TURN {
            let Some(length) = devices.get(from).and_then(|it| it.recv(&mut packet).ok()) else {
                return;
            };
            let bytes = &packet[..length];
            let Some(address) = bytes.get(16..20).and_then(|it| <[u8; 4]>::try_from(it).ok())
            else {
                continue;
            };
            let is_ipv4 = bytes[0] >> 4 == IPV4;
            if let Some(to) = nth_of(address).filter(|to| is_ipv4 && *to < devices.len()) {
                self.send(devices, rules, (from, to), bytes);
            }
        }
    }

    fn send(
        &mut self,
        devices: &[Arc<SyncDevice>],
        rules: &[LinkRule],
        way: (usize, usize),
        bytes: &[u8],
    ) {
        let fate = fate(rules.iter(), way, &mut self.chance);
        let now = now_micros();
        let before = self.last_due.get(&way).copied().unwrap_or_default();
        let due = if fate.overtakes { now } else { before.max(now + fate.delay) };
        if !fate.overtakes && due > now {
            self.last_due.insert(way, due);
        }
        for _ in 0..fate.copies {
            if due <= now {
                // A machine that takes no more loses it, as machines do.
                let _ = devices[way.1].send(bytes);
            } else {
                self.carried += 1;
                self.late.push(Reverse((due, self.carried, way.1, bytes.to_vec())));
            }
        }
    }

    fn deliver(&mut self, devices: &[Arc<SyncDevice>]) {
        let now = now_micros();
        while let Some(Reverse((due, ..))) = self.late.peek() {
            if *due > now {
                return;
            }
            let Some(Reverse((_, _, to, bytes))) = self.late.pop() else { return };
            let _ = devices[to].send(&bytes);
        }
    }
}

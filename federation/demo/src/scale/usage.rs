//! Reads the use of processors and memory from `/proc`, and a controller's metrics.

use std::fs;
use std::path::Path;

use federation_harness::Process;
use federation_terminal::error::{Failure, Outcome};
use specs::unit::Millis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Linux counts processor time in `/proc` in hundredths of a second on every architecture in use.
const TICK: Millis = Millis(10);
/// The position of `utime` after the name in `/proc/PID/stat`. `stime` follows it.
const USER_TIME_FIELD: usize = 11;

fn read(path: &str) -> Outcome<String> {
    fs::read_to_string(path).map_err(|error| Failure::file("read", Path::new(path), &error))
}

fn kib_of(path: &str, key: &str) -> Outcome<u64> {
    let text = read(path)?;
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
    let kib = value.and_then(|value| value.parse().ok());
    kib.ok_or_else(|| Failure::internal(format!("{path} has no {key}")))
}

pub(super) fn available_kib() -> Outcome<u64> {
    kib_of("/proc/meminfo", "MemAvailable:")
}

pub(crate) fn resident_kib(process: &Process) -> Outcome<u64> {
    kib_of(&format!("/proc/{}/status", process.pid()), "VmRSS:")
}

/// The time that all threads of a process have run.
pub(super) fn processor_time(process: &Process) -> Outcome<Millis> {
    let text = read(&format!("/proc/{}/stat", process.pid()))?;
    let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(USER_TIME_FIELD).take(2).filter_map(|it| it.parse::<u64>().ok());
    Ok(TICK.times(ticks.sum()))
}

/// The metrics of a controller.
pub(super) struct Scrape(String);

impl Scrape {
    pub(super) async fn of(address: &str) -> Outcome<Self> {
        let mut text = String::new();
        let fetched = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
            stream.read_to_string(&mut text).await
        };
        let failure = fetched.await.err().map(|error| format!("cannot scrape {address}: {error}"));
        failure.map_or(Ok(Self(text)), |message| Err(Failure::internal(message)))
    }

    /// The value of a series, which is written with its labels. Zero if it is absent.
    pub(super) fn get(&self, series: &str) -> u64 {
        let mut lines = self.0.lines();
        let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.and_then(|value| value.parse().ok()).unwrap_or_default()
    }
}

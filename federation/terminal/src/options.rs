//! Options that several commands share, and the parsers of their values.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use specs::id::GpuIndex;
use specs::job::buckets::is_url;
use specs::jobfile::span_or_hint;
use specs::unit::{GpuCount, Millis};

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The context (saved site and credentials) to use instead of the current one
    #[arg(long, global = true, env = "SPILLWAY_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Connect to these controllers instead of the context's
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub server: Vec<String>,
    /// How long to wait for a response [default: 15s]; with `job wait`, `--wait` and `--follow`,
    /// how long to wait for completion
    #[arg(long, global = true, value_parser = parse_span, value_name = "SPAN")]
    pub timeout: Option<Millis>,
    /// Read from any reachable controller, even without a leader; the data may be outdated
    #[arg(long, global = true)]
    pub stale: bool,
    /// The configuration file [default: ~/.config/spillway/config.toml]
    #[arg(long, global = true, env = "SPILLWAY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A table for reading; its layout may change
    Table,
    /// JSON for scripts; its keys are stable
    Json,
    /// Names or ids only
    Name,
}

#[derive(Debug, Clone, Copy, Args)]
pub struct FormatArgs {
    /// Output format
    #[arg(
        short = 'o',
        long = "output",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub format: Format,
    /// Omit the table's header row
    #[arg(long)]
    pub no_headers: bool,
}

/// The destination of a copy. A URL would become a local folder such as `s3:`.
pub fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if path.to_str().is_some_and(is_url) {
            return Err(
                "a URL is not a local path; a job writes to a bucket with --outputs PATH=URL",
            );
        }
        Ok(path)
    })
}

/// A span of time: `500ms`, `30s`, `5m`, `2h`, `1h30m`, `1d`.
pub fn parse_span(text: &str) -> Result<Millis, String> {
    span_or_hint(text)
}

/// A size such as `500Gi`, in bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let bytes = specs::jobfile::parse_mib(text).and_then(|mib| mib.checked_mul(1 << 20));
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| format!("`{text}` is not a size such as `500Gi` or `20Ti`"))
}

pub fn parse_gpus(text: &str) -> Result<GpuCount, String> {
    text.parse().map(GpuCount).map_err(|_| format!("`{text}` is not a number of GPUs"))
}

pub fn parse_gpu(text: &str) -> Result<GpuIndex, String> {
    text.parse().map(GpuIndex).map_err(|_| format!("`{text}` is not the number of a GPU"))
}

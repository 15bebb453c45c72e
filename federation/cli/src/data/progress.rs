//! Shows a transfer as a bar on a terminal, and otherwise as a line at intervals.

use std::sync::atomic::{AtomicU64, Ordering};

use federation_client::Observer;
use federation_client::jobs::files::data_transfer::{TransferObserver, TransferStep};
use federation_terminal::output::{Terminal, note};
use indicatif::{ProgressBar, ProgressStyle};
use specs::job::files::size_text;

const LINE_INTERVAL_SECONDS: u64 = 10;
const READING: &str = "{spinner} reading the files, {elapsed}";
const COPYING: &str = "{wide_bar} {bytes} of {total_bytes}, {eta} left";

pub(super) struct TransferBar {
    bar: ProgressBar,
    /// The number of intervals that had passed at the last line.
    intervals: AtomicU64,
}

impl TransferBar {
    pub(super) fn new(terminal: Terminal) -> Self {
        let bar = if terminal.is_stderr { ProgressBar::no_length() } else { ProgressBar::hidden() };
        Self { bar: bar.with_style(style(READING)), intervals: AtomicU64::new(0) }
    }

    fn print_line(&self, step: TransferStep) {
        let intervals = self.bar.elapsed().as_secs() / LINE_INTERVAL_SECONDS;
        if self.intervals.swap(intervals, Ordering::Relaxed) == intervals {
            return;
        }
        match step {
            TransferStep::Reading => note("reading the files"),
            TransferStep::Copying { done_bytes, total_bytes } => {
                note(&format!("copied {} of {}", size_text(done_bytes), size_text(total_bytes)));
            }
        }
    }
}

impl Observer for TransferBar {
    fn note(&self, text: &str) {
        self.bar.suspend(|| note(text));
    }
}

impl TransferObserver for TransferBar {
    fn progress(&self, step: TransferStep) {
        if self.bar.is_hidden() {
            return self.print_line(step);
        }
        let TransferStep::Copying { done_bytes, total_bytes } = step else {
            return self.bar.tick();
        };
        if self.bar.length().is_none() {
            self.bar.set_style(style(COPYING));
            self.bar.set_length(total_bytes);
            self.bar.reset_eta();
        }
        self.bar.set_position(done_bytes);
    }
}

impl Drop for TransferBar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

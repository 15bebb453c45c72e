//! Deduplicates the events from the kernel log and from the management library.
//!
//! The log is the primary source: it has every event and the recovery action. The library covers
//! nodes whose log cannot be read, and lost lines. A crashing program causes one line for each SM
//! that it ran on. So equal codes of a GPU within a short time count as one event, whatever their
//! source, unless the later one is more severe: one NVLink code has causes of all classes.

use alloc::vec::Vec;

use specs::id::GpuIndex;
use specs::unit::{Instant, Millis};

use super::{DriverEvent, RECOVERY_CHANGED};

/// For this long after an event, the same code on the same GPU is a duplicate.
pub const SAME_SPAN: Millis = Millis(5_000);
/// Most events that are remembered; the oldest is forgotten then.
const REMEMBERED_MAX: usize = 1_024;

/// The source of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    KernelLog,
    Library,
}

impl Source {
    /// As it is written in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::KernelLog => "kernel-log",
            Self::Library => "library",
        }
    }
}

/// The latest events.
#[derive(Debug, Clone, Default)]
pub struct RecentEvents {
    /// The oldest first.
    seen: Vec<SeenEvent>,
}

#[derive(Debug, Clone)]
struct SeenEvent {
    at: Instant,
    gpu: GpuIndex,
    event: DriverEvent,
}

impl RecentEvents {
    /// Returns true if the event is not a duplicate.
    pub fn handle_event(
        &mut self,
        now: Instant,
        gpu: GpuIndex,
        event: DriverEvent,
        source: Source,
    ) -> bool {
        let DriverEvent { code, class } = event;
        // The library's event does not name the action. That is read with the counters.
        if source == Source::Library && code == RECOVERY_CHANGED {
            return false;
        }
        self.seen.retain(|seen| now.since(seen.at) < SAME_SPAN);
        let mut on_gpu = self.seen.iter().filter(|seen| seen.gpu == gpu);
        if on_gpu.any(|seen| seen.event.code == code && seen.event.class >= class) {
            return false;
        }
        if self.seen.len() >= REMEMBERED_MAX {
            self.seen.remove(0);
        }
        self.seen.push(SeenEvent { at: now, gpu, event });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{KernelLog, Library};
    use super::*;
    use crate::xid::Class;

    const GPU: GpuIndex = GpuIndex(0);

    #[test]
    fn an_event_from_both_sources_counts_once() {
        for (first, second) in [(KernelLog, Library), (Library, KernelLog)] {
            let mut it = RecentEvents::default();
            assert!(it.handle_event(Instant(0), GPU, DriverEvent::of(31), first));
            assert!(!it.handle_event(Instant(4_999), GPU, DriverEvent::of(31), second));
            assert!(
                it.handle_event(Instant(5_000), GPU, DriverEvent::of(31), second),
                "another one"
            );
        }
    }

    #[test]
    fn other_codes_and_other_gpus_are_other_events() {
        let mut it = RecentEvents::default();
        assert!(it.handle_event(Instant(0), GPU, DriverEvent::of(31), KernelLog));
        assert!(it.handle_event(Instant(1), GPU, DriverEvent::of(79), Library));
        assert!(it.handle_event(Instant(1), GpuIndex(1), DriverEvent::of(31), Library));
        assert!(
            !it.handle_event(Instant(2), GPU, DriverEvent::of(79), Library),
            "the last one, told for all"
        );
    }

    #[test]
    fn a_repeating_event_counts_once_per_interval() {
        let mut it = RecentEvents::default();
        let lines = (0..20_u64).map(|nth| Instant(nth * 1_000));
        let counted =
            lines.filter(|at| it.handle_event(*at, GPU, DriverEvent::of(13), KernelLog)).count();
        assert_eq!(counted, 4);
    }

    #[test]
    fn a_more_severe_event_with_the_same_code_is_no_duplicate() {
        let mut it = RecentEvents::default();
        let of = |class| DriverEvent { code: 149, class };
        assert!(it.handle_event(Instant(0), GPU, of(Class::Note), KernelLog));
        assert!(it.handle_event(Instant(1), GPU, of(Class::Drain), KernelLog));
        assert!(!it.handle_event(Instant(2), GPU, of(Class::Note), Library));
    }

    #[test]
    fn only_the_kernel_log_reports_a_changed_recovery_action() {
        let mut it = RecentEvents::default();
        assert!(!it.handle_event(Instant(0), GPU, DriverEvent::of(154), Library));
        assert!(it.handle_event(Instant(0), GPU, DriverEvent::of(154), KernelLog));
    }

    #[test]
    fn a_flood_of_codes_is_remembered_up_to_a_limit() {
        let mut it = RecentEvents::default();
        for code in 1_000..5_000 {
            assert!(it.handle_event(Instant(0), GPU, DriverEvent::of(code), KernelLog));
        }
        assert_eq!(it.seen.len(), REMEMBERED_MAX);
        assert!(!it.handle_event(Instant(1), GPU, DriverEvent::of(4_999), Library));
    }
}

//! One event, told by several: the driver's lines in the kernel's log, and the management library.
//!
//! The log comes first: it has each event, and what would help. The library is there for nodes whose
//! log cannot be read, and for lines that were lost. A program that crashes makes a line for each SM that it
//! ran on. So equal codes of a GPU within a short span are one event, whoever tells it, unless a later one is
//! graver: of links, one code has causes of all kinds.

use alloc::vec::Vec;

use specs::id::GpuIndex;
use specs::unit::{Instant, Millis};

use super::{Class, DriverEvent, RECOVERY_CHANGED};

/// How long an equal code of the same GPU is the same event, from when it was first told.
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
    /// In the order of time.
    told: Vec<(Instant, GpuIndex, u32, Class)>,
}

impl RecentEvents {
    /// True if this is an event that nobody told of before.
    pub fn handle_event(
        &mut self,
        now: Instant,
        gpu: GpuIndex,
        event: DriverEvent,
        source: Source,
    ) -> bool {
        let DriverEvent { code, class } = event;
        // The library does not say which action it is; that is read together with the counters.
        if source == Source::Library && code == RECOVERY_CHANGED {
            return false;
        }
        self.told.retain(|(at, ..)| now.since(*at) < SAME_SPAN);
        let is_told =
            |it: &(Instant, GpuIndex, u32, Class)| (it.1, it.2) == (gpu, code) && class <= it.3;
        if self.told.iter().any(is_told) {
            return false;
        }
        if self.told.len() >= REMEMBERED_MAX {
            self.told.remove(0);
        }
        self.told.push((now, gpu, code, class));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{KernelLog, Library};
    use super::*;

    const GPU: GpuIndex = GpuIndex(0);

    #[test]
    fn an_event_counts_once_whoever_tells_it_first() {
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
    fn lines_that_go_on_are_an_event_again_and_again() {
        let mut it = RecentEvents::default();
        let lines = (0..20_u64).map(|nth| Instant(nth * 1_000));
        let counted =
            lines.filter(|at| it.handle_event(*at, GPU, DriverEvent::of(13), KernelLog)).count();
        assert_eq!(counted, 4);
    }

    #[test]
    fn a_graver_event_with_the_same_code_is_told_too() {
        let mut it = RecentEvents::default();
        let of = |class| DriverEvent { code: 149, class };
        assert!(it.handle_event(Instant(0), GPU, of(Class::Note), KernelLog));
        assert!(it.handle_event(Instant(1), GPU, of(Class::Drain), KernelLog));
        assert!(!it.handle_event(Instant(2), GPU, of(Class::Note), Library));
    }

    #[test]
    fn that_an_action_is_wanted_is_the_logs_to_tell() {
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
        assert_eq!(it.told.len(), REMEMBERED_MAX);
        assert!(!it.handle_event(Instant(1), GPU, DriverEvent::of(4_999), Library));
    }
}

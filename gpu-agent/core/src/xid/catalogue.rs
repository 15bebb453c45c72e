//! NVIDIA's recommended action for each event, from `catalogue.txt`, and the class that follows.

use super::Class;

const TEXT: &str = include_str!("catalogue.txt");

/// Events whose class does not follow from the recommended action alone.
const EXCEPTIONS: &[(u32, Class)] = &[
    // An uncorrected memory error. Its workflow ends with a reset, unless the error is contained.
    (48, Class::Reset),
    // Either end of a link can be the cause. Running jobs continue, and the link is reset later.
    (74, Class::Drain),
    (136, Class::Drain),
    (155, Class::Drain),
    // A part was replaced by a spare, which takes effect at the next reset.
    (156, Class::Drain),
    // Harmless to programs, but worth a check: many corrected errors, and no spare part left.
    (92, Class::Warning),
    (157, Class::Warning),
    // The catalogue has no action for these. Their names refer to the GPU's own parts: an
    // unresponsive host link, lost memory, a halted controller, and the memory of an event 48.
    (167, Class::Reset),
    (168, Class::Reset),
    (169, Class::Reset),
    (171, Class::Reset),
    (172, Class::Reset),
    // Newer than the catalogue (open-gpu-kernel-modules 595.45.04, `nverror.h`): a broken link to
    // the processor, and an error of the memory controllers.
    (173, Class::Reset),
    (175, Class::Reset),
];

fn lines() -> impl Iterator<Item = &'static str> {
    TEXT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// `39-41` or `39`.
fn holds(range: &str, code: u32) -> bool {
    let (from, to) = range.split_once('-').unwrap_or((range, range));
    let ends = from.parse::<u32>().ok().zip(to.parse::<u32>().ok());
    ends.is_some_and(|(from, to)| (from..=to).contains(&code))
}

/// NVIDIA's immediate action. None for a code that the catalogue does not list.
pub(super) fn action(code: u32) -> Option<&'static str> {
    lines().find_map(|line| {
        let (action, codes) = line.split_once(' ')?;
        let is_it = action != "LINK" && codes.split(' ').any(|range| holds(range, code));
        is_it.then_some(action)
    })
}

/// Like [`action`], for an NVLink 5 event with its unit, cause and status.
pub(super) fn link_action(code: u32, unit: &str, cause: u32, status: u32) -> Option<&'static str> {
    lines().find_map(|line| {
        let mut words = line.strip_prefix("LINK ")?.split(' ');
        let [of, units, causes, statuses, action] = core::array::from_fn(|_| words.next());
        let is_unit = units?.split('/').any(|it| it == unit);
        let is_cause = causes? == "*" || hex(causes?) == Some(cause);
        let is_status = statuses?.split(',').any(|it| hex(it) == Some(status));
        let is_it = holds(of?, code) && is_unit && is_cause && is_status;
        is_it.then_some(action?)
    })
}

fn hex(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 16).ok()
}

/// The class for a recommended action. If the action is missing or unknown, the driver's
/// recommendation decides, which arrives as a separate event and with the counters.
pub(super) fn class_of(action: Option<&str>) -> Class {
    match action {
        Some("RESTART_APP") => Class::Application,
        Some("RESET_GPU") => Class::Reset,
        Some("RESTART_BM" | "RESTART_VM") => Class::Restart,
        Some("CHECK_MECHANICALS") => Class::Machine,
        Some(_) | None => Class::Note,
    }
}

/// The class of an event of which only the code is known.
pub(super) fn class(code: u32) -> Class {
    let exception = EXCEPTIONS.iter().find(|(of, _)| *of == code);
    exception.map_or_else(|| class_of(action(code)), |(_, class)| *class)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn every_line_of_the_catalogue_can_be_read_and_no_code_has_two_actions() {
        let mut seen = Vec::new();
        for line in lines() {
            let words: Vec<&str> = line.split(' ').collect();
            if words[0] == "LINK" {
                assert_eq!(words.len(), 6, "{line}");
                assert!((144..=150).contains(&words[1].parse::<u32>().unwrap()), "{line}");
                let numbers =
                    words[4].split(',').chain([words[3]].into_iter().filter(|it| *it != "*"));
                assert!(
                    numbers.into_iter().all(|it| u32::from_str_radix(it, 16).is_ok()),
                    "{line}"
                );
                continue;
            }
            let codes = (0..200).filter(|code| words[1..].iter().any(|range| holds(range, *code)));
            let codes: Vec<u32> = codes.collect();
            assert!(!codes.is_empty() && codes.iter().all(|code| !seen.contains(code)), "{line}");
            seen.extend(codes);
        }
        // All but those of links, which have a sheet of their own, and the last ones, without an
        // action.
        let missing: Vec<u32> = (1..=161).filter(|code| !seen.contains(code)).collect();
        assert_eq!(missing, (144..=150).collect::<Vec<u32>>());
    }

    #[test]
    fn an_event_without_advice_is_left_to_the_drivers_own_recommendation() {
        assert_eq!((class(162), class(166), class(999)), (Class::Note, Class::Note, Class::Note));
        assert_eq!(
            (class(31), class(63), class(95)),
            (Class::Application, Class::Note, Class::Reset)
        );
        assert_eq!(
            (class(79), class(151), class(54)),
            (Class::Restart, Class::Restart, Class::Machine)
        );
    }
}

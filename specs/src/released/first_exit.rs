//! The task of a gang that ended first, as part of an outcome's detail. It is sent as text, so that
//! every release displays it.

use alloc::string::String;

const TASK: &str = "task ";
const ENDED_FIRST: &str = " ended first";

/// The text that names the task with this `RANK` as the first to end.
#[must_use]
pub fn ended_first(rank: u64) -> String {
    alloc::format!("{TASK}{rank}{ENDED_FIRST}")
}

/// The `RANK` that a text names as the first to end; none if it names none.
#[must_use]
pub fn first_in(text: &str) -> Option<u32> {
    let (before, _) = text.split_once(ENDED_FIRST)?;
    let (_, rank) = before.rsplit_once(TASK)?;
    rank.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rank_round_trips_through_the_text() {
        let text = alloc::format!("exited with 3: {}: not found", ended_first(11));
        assert_eq!(first_in(&text), Some(11));
        assert_eq!(first_in("exited with 3"), None);
        assert_eq!(first_in("task x ended first"), None);
    }
}

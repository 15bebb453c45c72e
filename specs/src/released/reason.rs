//! Reasons that `apply` stores and listings reword, and the words in views that clients recognise.

/// Begins the outcome of an attempt that a controller has stopped.
pub const STOPPED: &str = "stopped";
/// Begins the outcome of an attempt that never started.
pub const REFUSED: &str = "refused";
/// Begins the remedy of a constraint that only waiting lifts.
pub const TIME: &str = "time";

pub const UNPROVEN: &str = "no proof of its health has come";
pub const DRAIN_DEADLINE: &str = "its node was drained, and the deadline was over";
pub const GANG_NODE_LEFT: &str = "another node of its gang leaves the site";
pub const CANCELLED_BEFORE_RETRY: &str = "cancelled between two tries";
pub const NO_OUTCOME: &str = "no part said how it ended";
pub const NODE_SILENT: &str = "its node was not heard for longer than a lease";
pub const RESTART_AFTER: &str = "its node was silent for as long as it allows";
pub const NODE_REMOVED: &str = "its node was taken out of the site";
pub const HOST_CUT_OFF: &str = "its host was cut off before it heard of it";
pub const HOST_SILENT: &str = "its host was not heard for longer than a loan";
pub const UNREADABLE_SPEC: &str = "what the job asks for cannot be read";
pub const FOREIGN_FILES: &str = "its files are not those of its home";
pub const UNLENDABLE_NEEDS: &str = "it asks for more of its nodes than a loan can carry";
pub const SLOTS_MISMATCH: &str = "its slots do not make up its gang";
pub const NODES_MISMATCH: &str = "its nodes are not, or do not stand, as it asks for";

/// The wording of a stored reason for users. No program reads it, so it may change.
#[must_use]
pub fn shown(stored: &str) -> &str {
    match stored {
        UNPROVEN => "its agent has not reported a passed burn-in yet",
        DRAIN_DEADLINE => "its node was drained, and the drain's deadline passed",
        GANG_NODE_LEFT => "another node of the job was shutting down",
        CANCELLED_BEFORE_RETRY => "cancelled while it waited for a retry",
        NO_OUTCOME => "none of its nodes reported an exit status",
        NODE_SILENT => "its node stopped responding, and its lease expired",
        RESTART_AFTER => "its node did not respond within the job's `restartAfter`",
        NODE_REMOVED => "its node was removed from the site",
        HOST_CUT_OFF => "the host site became unreachable before it received the job",
        HOST_SILENT => "the host site stopped responding, and the loan expired",
        UNREADABLE_SPEC => "the host site cannot decode the job; compare the sites' versions",
        FOREIGN_FILES => "its files do not belong to its home site",
        UNLENDABLE_NEEDS => "a loan cannot meet its node requirements",
        SLOTS_MISMATCH => "the loan does not match its number of nodes and GPUs",
        NODES_MISMATCH => "the host's nodes do not meet its node or topology requirements",
        _ => stored,
    }
}

#[must_use]
pub fn is_stopped(outcome: &str) -> bool {
    outcome.starts_with(STOPPED)
}

#[must_use]
pub fn only_waiting_helps(remedy: &str) -> bool {
    remedy.starts_with(TIME)
}

//! The policy `call-back`: jobs spill almost at once, and long jobs are called back. No site runs
//! it, because a leader cannot stop a job that runs at a peer.
//!
//! A job that has doubled its work at the remote site is called back. It then waits at home for its
//! [`WorkPatience`] before it spills again. A job that would wait no longer than a new job is not
//! called back. So short jobs never return, and long jobs return a logarithmic number of times.
//!
//! GPUs at home that no new job can use are offered to jobs that were called back, and then to
//! running remote jobs, the widest first.
//!
//! If both sites are full, a job that has waited longer than the starvation bound evicts jobs at
//! home. It is then protected from eviction for one turn.

use federation_core::spill::WorkPatience;

const DAY: u64 = 86_400;
/// The rate without a wait budget: a job waits one day after 1,000 GPU-hours.
pub(super) const DEFAULT_RATE: f64 = 0.001;
/// The wait of a new job without a wait budget. It lets the job use GPUs that are about to be free.
pub(super) const DEFAULT_PATIENCE_MIN: u64 = 600;
/// The shortest time that a job runs before it is moved, since each move costs a restart.
const TURN: u64 = 3_600;
/// A job is starved if it still waits this long after its patience has ended.
pub(super) const STARVED_AFTER: u64 = 3 * DAY;
/// No job runs that long: 40 doublings turn an hour into a hundred million years.
const DOUBLINGS_MAX: u32 = 40;

/// How long a job that spills runs before it is called back: until it has doubled its work and
/// would wait longer than a new job. Any earlier, it would only pay for a restart and spill again.
pub(super) fn remote_turn(patience: &WorkPatience, gpus: u32, attained: u64) -> u64 {
    let mut until = attained.saturating_add(attained.max(TURN));
    for _ in 0..DOUBLINGS_MAX {
        if patience.seconds(gpus, until) > patience.seconds(gpus, 0) {
            break;
        }
        until = until.saturating_mul(2);
    }
    until.saturating_sub(attained)
}

/// True if a job that has run at home for `ran` seconds may be evicted for a starved job.
pub(super) fn may_evict(ran: u64, was_starved: bool) -> bool {
    !was_starved || ran >= TURN
}

/// True if a job that has run at the remote site for `ran` seconds may move to free GPUs at home.
pub(super) fn may_return(ran: u64) -> bool {
    ran >= TURN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patience(rate: f64) -> WorkPatience {
        WorkPatience { rate, min: DEFAULT_PATIENCE_MIN, max: 30 * DAY }
    }

    #[test]
    fn a_starved_job_is_protected_for_a_turn() {
        assert!(may_evict(0, false) && may_evict(3_600, true));
        assert!(!may_evict(3_599, true));
    }

    #[test]
    fn a_job_doubles_its_work_before_it_is_called_back() {
        let turns = [0, 3_600, 7_200].map(|attained| remote_turn(&patience(1.0), 8, attained));
        assert_eq!(turns, [3_600, 3_600, 7_200]);
        assert!(!may_return(3_599) && may_return(3_600));
    }

    #[test]
    fn a_job_is_not_called_back_while_it_would_wait_like_a_new_job() {
        // With the default rate that holds up to 289 GPU-hours.
        let usual = patience(DEFAULT_RATE);
        assert_eq!(remote_turn(&usual, 1, 0), 512 * 3_600);
        assert_eq!(remote_turn(&usual, 512, 0), 3_600);
        assert_eq!(remote_turn(&usual, 1, 512 * 3_600), 512 * 3_600);
        assert!(remote_turn(&patience(0.0), 1, 0) > 1 << 50);
    }
}

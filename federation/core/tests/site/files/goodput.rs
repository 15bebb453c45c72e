//! The goodput and the retries of a job with `spec.checkpoint` follow its stored checkpoints.

use federation_core::{Reply, job_goodput};
use specs::id::{Epoch, JobId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::parts::{Part, PartKind};

use super::dead_nodes::waits_after;
use super::lab::{part, site, trainer};

#[test]
fn a_checkpoint_that_reached_no_store_keeps_no_work() {
    let mut site = site("berlin");
    site.raise_to(ClusterVersion::REPAIRS);
    site.run(1, trainer(1));
    site.advance(Millis(300));
    let stored = Part { saved_at: site.wall(), ..part(PartKind::Checkpoint, 1, 0, 1) };
    assert_eq!(site.send(&stored), Reply::Done);
    site.advance(Millis(200));
    site.end(1, Millis(500), &Outcome { saved_at: site.wall(), ..Outcome::of(Ending::Lost, "") });
    site.poll();
    site.start(1);
    let goodput = job_goodput(&site.state, site.state.jobs.get(&JobId(1)).unwrap(), site.wall());
    assert_eq!((goodput.kept, goodput.losses[0].unsaved), (Millis(300), Millis(200)));
}

#[test]
fn a_checkpoint_of_restored_files_restores_no_retry() {
    let mut site = site("berlin");
    site.raise_to(ClusterVersion::REPAIRS);
    site.run(1, trainer(1));
    for attempt in 1..=3 {
        let epoch = Epoch(u32::from(attempt));
        let stored =
            Part { epoch, is_unchanged: attempt > 1, ..part(PartKind::Checkpoint, 1, 0, attempt) };
        assert_eq!(site.send(&stored), Reply::Done);
        site.end(
            1,
            Millis(500),
            &Outcome { saved_at: site.wall(), ..Outcome::of(Ending::Lost, "") },
        );
        assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().losses, epoch.0);
        waits_after(&mut site, 5);
        site.start(1);
    }
}

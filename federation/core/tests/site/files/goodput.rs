//! The goodput of a job with `spec.checkpoint` follows its stored checkpoints.

use federation_core::{Reply, job_goodput};
use specs::id::JobId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::parts::{Part, PartKind};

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

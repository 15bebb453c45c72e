//! Which copies the nodes and the stores of a host have to delete.

use federation_core::{CacheCheck, Command, RemovePeer, Reply, SetPeering, check_hosted_copies};
use specs::id::{Revision, SiteId};
use specs::job::files::FolderId;
use specs::site::PeeringStage;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::cached_copies::{CachedCopies, ObsoleteCopies};

use super::lab::{Loan, site, starting_in, trainer, upload};

fn name(site: &str) -> SiteId {
    site.parse().unwrap()
}

fn check_at_host(loan: &Loan, copies: CachedCopies) -> ObsoleteCopies {
    let mut check = CacheCheck::new(&loan.host.state, copies);
    let answer =
        check_hosted_copies(&loan.home.state, &name("giga"), &check.questions()[&name("berlin")]);
    check.handle_answer(&name("berlin"), answer);
    check.finish(&loan.host.state)
}

fn copies_of(folders: &[FolderId]) -> CachedCopies {
    CachedCopies { folders: folders.to_vec(), pool_uids: Vec::new() }
}

#[test]
fn a_host_deletes_removed_folders_and_the_folders_of_former_peers() {
    let loan = Loan::queued(trainer(1), &[upload(1, 100)]);
    let foreign = FolderId { home: name("paris"), ..upload(1, 100).id };
    let ids = [foreign, upload(2, 100).id, upload(1, 100).id];
    assert_eq!(check_at_host(&loan, copies_of(&ids)).folders, ids[..2]);

    let unanswered = CacheCheck::new(&loan.host.state, copies_of(&ids)).finish(&loan.host.state);
    assert_eq!(unanswered.folders, ids[..1]);
    assert_eq!(unanswered.answered, [name("giga")]);
}

#[test]
fn a_peer_decides_only_about_its_own_copies() {
    let mut berlin = site("berlin");
    berlin.join("giga");
    berlin.upload(&upload(1, 100));
    berlin.run(1, starting_in(&upload(1, 100)));
    berlin.finish(1);
    let ids = [FolderId { home: name("giga"), ..upload(2, 100).id }, upload(1, 100).id];
    let pool_uids = Vec::from_iter(berlin.state.identities.values().map(|it| it.uid));
    let copies = CachedCopies { folders: ids.to_vec(), pool_uids: pool_uids.clone() };
    let mut check = CacheCheck::new(&berlin.state, copies);
    let everything =
        ObsoleteCopies { folders: ids.to_vec(), pool_uids, ..ObsoleteCopies::default() };
    check.handle_answer(&name("giga"), everything);
    let obsolete = check.finish(&berlin.state);
    assert_eq!(obsolete.folders, ids[..1]);
    assert_eq!(obsolete.pool_uids, [0_u32; 0]);
}

#[test]
fn the_next_account_of_a_name_keeps_no_cache_of_the_purged_one() {
    let mut loan = Loan::running(trainer(1));
    let pool_uids = Vec::from_iter(loan.host.state.guest_uids.values().copied());
    let copies = CachedCopies { folders: Vec::new(), pool_uids: pool_uids.clone() };
    assert_eq!(check_at_host(&loan, copies.clone()).pool_uids, [0_u32; 0]);
    loan.host.end_guest(1, Outcome::of(Ending::Exited, ""));
    loan.exchange();
    loan.home.finish(100);
    assert_eq!(loan.home.purge("ada", Revision(0)), Reply::Done);
    loan.home.run(2, trainer(1));
    assert_eq!(check_at_host(&loan, copies).pool_uids, pool_uids);
}

#[test]
fn the_accounts_of_a_former_peer_keep_no_cache() {
    let mut host = Loan::running(trainer(1)).host;
    let pool_uids = Vec::from_iter(host.state.guest_uids.values().copied());
    host.end_guest(1, Outcome::of(Ending::Exited, ""));
    let leave = SetPeering { peer: name("berlin"), stage: PeeringStage::Forced, deadline: None };
    assert_eq!(host.apply(Command::SetPeering(leave)), Reply::Done);
    let removal = RemovePeer { peer: name("berlin"), at: host.wall() };
    assert_eq!(host.apply(Command::RemovePeer(removal)), Reply::Done);
    let copies = CachedCopies { folders: Vec::new(), pool_uids };
    assert_eq!(CacheCheck::new(&host.state, copies).finish(&host.state).pool_uids.len(), 1);
}

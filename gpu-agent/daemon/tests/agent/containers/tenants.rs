//! What the containers of one account leave on a node is closed to those of other accounts.

use std::process::Command;

use rustix::process::Signal;
use specs::wire::agent::{Cause, Launch};

use super::{build_image, container, in_busybox, launch_in, machine};
use crate::agent::isolation::machine::{POOL_UID, guest};
use crate::agent::support::script;

/// This script copies an archive without the layer that has the file `model`.
const REMOVE_LAYER: &str = "mkdir copy; tar -C copy -xf private.tar
    rm $(grep -l private-weights copy/blobs/sha256/*); tar -C copy -cf digests.tar .";

#[tokio::test(flavor = "multi_thread")]
async fn digest_in_an_archive_reaches_only_the_layers_of_its_own_account_and_user() {
    let Some(machine) = machine(&[]) else { return };
    let folder = machine.root.join("mnt");
    build_image(&folder.join("private.tar"), "{}", &["add_busybox", "echo private-weights >model"]);
    let removal = Command::new("sh").args(["-ec", REMOVE_LAYER]).current_dir(&folder).status();
    assert!(removal.unwrap().success());
    machine.output(launch_in(container("private", &[]), script("true")));

    let own = launch_in(container("digests", &[]), script("cat /model"));
    assert_eq!(machine.output(own.clone()), "private-weights\n");
    let other_account = Launch { pool_uid: POOL_UID + 1, ..own.clone() };
    let other_user = Launch { run_as: "submitter".into(), ..own.clone() };
    for launch in [other_account, other_user, guest((*own.spec).clone())] {
        let outcome = machine.run(launch).outcome;
        assert_eq!(outcome.cause(), Some(Cause::Image), "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn file_of_another_user_of_a_container_stays_with_its_account() {
    let Some(mut machine) = machine(&[]) else { return };
    let mounts = ["/mnt/scratch:/s"];
    machine.output(in_busybox(&mounts, "umask 77; echo secret >/s/file; chown 1000:1000 /s/file"));
    machine.agent.signal(Signal::KILL);
    machine.restart_agent();

    let reader = in_busybox(&mounts, "stat -c %u /s/file; cat /s/file || echo denied");
    // The second id selects the same range as that of the file's account.
    for pool_uid in [POOL_UID + 1, POOL_UID + 31_991] {
        assert_eq!(machine.output(Launch { pool_uid, ..reader.clone() }), "65534\ndenied\n");
    }
    assert_eq!(machine.output(reader), "1000\nsecret\n");
}

//! The rights to read and write a folder.

use federation_core::{FolderCaller, WriteOrigin, check_read, check_write};
use specs::fault::FaultCode;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::WriteRequest;

use super::lab::{
    code, part, refusal, site, starting_in, store_of, trainer, upload, user, write_of,
};

fn node(name: &str) -> FolderCaller {
    FolderCaller::Node(name.parse().unwrap())
}

#[test]
fn a_node_reads_only_the_folders_that_its_current_leases_name() {
    let mut site = site("berlin");
    let named = upload(1, 100);
    let other = upload(2, 100);
    site.upload(&named);
    site.upload(&other);
    site.run(1, starting_in(&named));
    assert_eq!(check_read(&site.state, &node("n1"), &named.id), Ok(()));
    assert_eq!(code(check_read(&site.state, &node("n1"), &other.id)), FaultCode::Forbidden);
    assert_eq!(code(check_read(&site.state, &node("n2"), &named.id)), FaultCode::Forbidden);
    site.finish(1);
    assert_eq!(code(check_read(&site.state, &node("n1"), &named.id)), FaultCode::Forbidden);
}

#[test]
fn a_node_writes_no_part_of_an_attempt_that_runs_on_another_node() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    let checkpoint = part(PartKind::Checkpoint, 1, 0, 1);
    let write = WriteRequest::of_part(checkpoint.clone());
    assert_eq!(check_write(&site.state, &node("n1"), &write), Ok(Some(WriteOrigin::Attempt)));
    assert_eq!(code(check_write(&site.state, &node("n2"), &write)), FaultCode::Forbidden);
    let own = WriteRequest::of_part(Part { node: "n2".parse().unwrap(), ..checkpoint });
    assert_eq!(code(check_write(&site.state, &node("n2"), &own)), FaultCode::Forbidden);
}

#[test]
fn a_peer_without_a_loan_neither_reads_nor_writes_a_folder_whose_digest_it_knows() {
    let mut site = site("berlin");
    site.join("giga");
    let folder = upload(1, 100);
    site.upload(&folder);
    site.run(1, trainer(1));
    let giga = store_of("giga");
    assert_eq!(code(check_read(&site.state, &giga, &folder.id)), FaultCode::Forbidden);
    assert_eq!(code(check_write(&site.state, &giga, &write_of(&folder))), FaultCode::Forbidden);
    let checkpoint = WriteRequest::of_part(part(PartKind::Checkpoint, 1, 0, 2));
    assert_eq!(code(check_write(&site.state, &giga, &checkpoint)), FaultCode::Forbidden);
}

#[test]
fn a_user_cannot_tell_the_folder_of_another_account_from_one_that_does_not_exist() {
    let mut site = site("berlin");
    let folder = upload(1, 100);
    site.upload(&folder);
    assert_eq!(check_read(&site.state, &user("ada"), &folder.id), Ok(()));
    let refused = check_read(&site.state, &user("bob"), &folder.id);
    assert_eq!(refused, check_read(&site.state, &user("bob"), &upload(2, 100).id));
    assert_eq!(code(refused), FaultCode::Forbidden);
}

#[test]
fn a_user_uploads_only_for_its_own_accounts_and_never_for_a_job() {
    let site = site("berlin");
    let write = write_of(&upload(1, 100));
    assert_eq!(check_write(&site.state, &user("ada"), &write), Ok(Some(WriteOrigin::Upload)));
    assert_eq!(code(check_write(&site.state, &user("bob"), &write)), FaultCode::Forbidden);
    let result = write_of(&part(PartKind::Result, 1, 0, 1).folder.unwrap());
    assert_eq!(code(check_write(&site.state, &user("ada"), &result)), FaultCode::Forbidden);
}

#[test]
fn a_job_cannot_start_in_the_upload_of_another_account() {
    let mut site = site("berlin");
    let mut folder = upload(1, 100);
    folder.id.account = "bob".parse().unwrap();
    site.upload(&folder);
    assert_eq!(refusal(site.submit(1, starting_in(&folder))), FaultCode::InvalidArgument);
}

#[test]
fn a_part_is_not_stored_in_another_account() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    let mut checkpoint = part(PartKind::Checkpoint, 1, 0, 1);
    checkpoint.folder.as_mut().unwrap().id.account = "bob".parse().unwrap();
    assert_eq!(refusal(site.send(&checkpoint)), FaultCode::Forbidden);
}

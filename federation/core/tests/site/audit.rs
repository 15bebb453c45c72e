//! The envelopes of users' requests: the check in `apply`, and the bytes that it agrees on.

use federation_core::{
    AddUser, AddUserToken, Audited, CountedRefusal, JournalRecord, JournalRecords,
    MergeRevocations, NewToken, RecordRefusals, RedeemLogin, RefusedRequest, RemoveUser,
    RevokeNode, RevokeUserKey, UpdateUser, apply_with_journals,
};
use specs::codec::Message;
use specs::id::{CallId, KeyId};
use specs::wire::client::{Actor, AuditEntry, UserRights, UserRole, UserSet};
use specs::wire::method::Method;
use specs::wire::revocation::{RevocationEntry, Revoked, RevokedKey};

use super::*;

const ROOT: KeyId = KeyId(1);
const ADA: KeyId = KeyId(2);

fn token(key: KeyId, is_reusable: bool) -> NewToken {
    let expires_at = Timestamp(u64::MAX);
    NewToken { key, public_key: Blob(vec![7]), expires_at, is_reusable, role: None }
}

fn add_user(name: &str, role: UserRole, key: KeyId) -> Command {
    let accounts = vec![format!("team-{name}").parse().unwrap()];
    let rights = UserRights { role, accounts, expires_at: None, accepts_unknown_keys: false };
    let user = name.parse().unwrap();
    Command::AddUser(AddUser {
        user,
        rights,
        open_id: None,
        token: token(key, true),
        at: AT,
        unix_name: None,
    })
}

fn lower_ada() -> Command {
    let change =
        UserSet { role: Some(UserRole::Viewer), ..UserSet::unchanged("ada".parse().unwrap()) };
    Command::UpdateUser(UpdateUser { change })
}

fn actor(name: &str, key: KeyId) -> Actor {
    Actor { name: name.into(), key: Some(key), address: "192.0.2.7".into() }
}

fn envelope(actor: Actor, method: Method, command: Command) -> Command {
    let commands = vec![command];
    Command::Audited(Audited {
        actor,
        gateway: None,
        method,
        at: AT,
        commands,
        objects: Vec::new(),
        attempt: None,
    })
}

/// A site with the admin `root`, and one job of another account.
fn site() -> Site {
    let mut site = builder("berlin").version(ClusterVersion::USERS).build();
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    assert_eq!(site.apply(add_user("root", UserRole::Admin, ROOT)), Reply::Done);
    site
}

fn audit(site: &mut Site, commands: &[Command]) -> Vec<JournalRecord> {
    let mut records = JournalRecords::default();
    for command in commands {
        apply_with_journals(&mut site.state, command, &mut records);
    }
    records.audit
}

fn outcomes(records: &[JournalRecord]) -> Vec<String> {
    records.iter().map(|record| AuditEntry::decode(&record.bytes).unwrap().outcome).collect()
}

fn cancel_as_ada() -> Command {
    let cancel = Command::CancelJob(CancelJob { job: JobId(1), at: AT });
    envelope(actor("ada", ADA), Method::JobCancel, cancel)
}

#[test]
fn a_command_is_refused_if_its_sender_lost_the_right_earlier_in_the_log() {
    let user = "ada".parse().unwrap();
    let removal = Command::RemoveUser(RemoveUser { user, cancel_jobs: false, call: None, at: AT });
    for (role, change, expected) in [
        (UserRole::Operator, None, "done"),
        (UserRole::Operator, Some(lower_ada()), "forbidden"),
        (UserRole::Operator, Some(removal), "token-invalid"),
        (UserRole::Submitter, None, "not-found"),
    ] {
        let mut site = site();
        let mut commands = vec![add_user("ada", role, ADA)];
        commands.extend(change);
        commands.push(cancel_as_ada());
        assert_eq!(outcomes(&audit(&mut site, &commands)), [expected]);
        assert_eq!(site.state_of(1) == JobState::Cancelled, expected == "done", "{expected}");
    }
}

/// One request of each kind that manages access.
fn history() -> Vec<Command> {
    let user = || "ada".parse().unwrap();
    let root = || actor("root", ROOT);
    let login = KeyId(3);
    let key = KeyId(4);
    let call = Some(CallId(5));
    let new_token = AddUserToken { user: user(), token: token(login, false), at: AT };
    let redeem = RedeemLogin { token: login, key, at: AT };
    let revoke = RevokeUserKey { user: user(), key, call };
    let node = RevokeNode { node: "n1".parse().unwrap(), at: AT };
    let remove = RemoveUser { user: user(), cancel_jobs: true, call: Some(CallId(6)), at: AT };
    let request = RefusedRequest {
        actor: actor("ada", ADA),
        gateway: Some(root()),
        method: Method::JobShow,
        object: "job/train".into(),
        code: FaultCode::NotFound,
        claims: String::new(),
    };
    let subject = Revoked::Key(RevokedKey { key: KeyId(7) });
    let entries = vec![RevocationEntry { revision: Revision(8), subject, call }];
    vec![
        envelope(root(), Method::UserAdd, add_user("ada", UserRole::Operator, ADA)),
        envelope(root(), Method::UserToken, Command::AddUserToken(new_token)),
        envelope(actor("ada", login), Method::UserLogin, Command::RedeemLogin(redeem)),
        cancel_as_ada(),
        envelope(root(), Method::UserSet, lower_ada()),
        envelope(root(), Method::UserRemove, Command::RevokeUserKey(revoke)),
        envelope(root(), Method::NodeRemove, Command::RevokeNode(node)),
        envelope(root(), Method::UserRemove, Command::RemoveUser(remove)),
        Command::RecordRefusals(RecordRefusals {
            refusals: vec![CountedRefusal { request, at: AT, count: 3 }],
        }),
        Command::MergeRevocations(MergeRevocations { number: 9, digest: 10, entries, at: AT }),
    ]
}

/// Members of different releases must derive the same chain from the same log.
#[test]
fn commands_and_audit_entries_keep_their_bytes() {
    let commands = history();
    let bytes: Vec<u8> = commands.iter().flat_map(Command::encode).collect();
    let mut site = site();
    let records = audit(&mut site, &commands);
    assert_eq!(outcomes(&records)[..8], ["done"; 8]);
    let chain = blake3::Hash::from(records.last().unwrap().hash);
    assert_eq!(
        [blake3::hash(&bytes), chain].map(|hash| hash.to_hex()[..16].to_owned()),
        ["87eb1ad46ad21f5d", "d1dc5326e94247e4"]
    );
    assert_eq!(State::decode(&site.state.encode()).as_ref(), Ok(&site.state));
}

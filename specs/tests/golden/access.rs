//! Messages of users, the audit log and revocation lists.

use specs::codec::Blob;
use specs::id::{CallId, ControllerId, KeyId, Revision, UserId};
use specs::job::expose::EndpointId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{self, AuditDefectKind, KeyKind, UserRole};
use specs::wire::method::Method;
use specs::wire::{join, revocation};

use super::values::{account, node, site};
use super::{Sample, sample};

const KEY: KeyId = KeyId(0x00aa_0000_0000_0000_0000_0000_0000_0001);

pub(crate) fn all() -> Vec<Sample> {
    let mut all = user_changes();
    all.extend(user_views());
    all.extend(credentials());
    all.extend(api_tokens());
    all.extend(endpoint_keys());
    all.extend(audit_log());
    all.extend(revocations());
    all
}

pub(crate) fn status() -> client::AccessStatus {
    client::AccessStatus {
        audit_error: "No space left on device".to_owned(),
        audit_missing: 3,
        accepts_unknown_keys: true,
        removed_controllers: vec![ControllerId(2)],
        usage_error: "full".into(),
        usage_missing: 2,
        next_hash: Some(Blob(vec![14; 32])),
        is_unprepared: true,
    }
}

fn user() -> UserId {
    "ada".parse().unwrap()
}

fn rights() -> client::UserRights {
    client::UserRights {
        role: UserRole::Submitter,
        accounts: vec![account()],
        expires_at: Some(Timestamp(11)),
        accepts_unknown_keys: true,
    }
}

fn open_id() -> client::OpenIdIdentity {
    client::OpenIdIdentity { issuer: "https://id.example".to_owned(), subject: "17".to_owned() }
}

fn token_request() -> client::TokenRequest {
    client::TokenRequest {
        public_key: Blob(vec![0x30, 9]),
        ttl: Millis(12),
        is_reusable: true,
        role: Some(UserRole::Viewer),
    }
}

fn key_view() -> client::KeyView {
    client::KeyView {
        id: KEY,
        kind: KeyKind::ReusableToken,
        added_at: Timestamp(13),
        expires_at: Some(Timestamp(14)),
        role: Some(UserRole::Viewer),
        is_session: true,
        name: "ci".into(),
    }
}

fn profile() -> client::PersonProfile {
    client::PersonProfile {
        provider: "campus".into(),
        name: "Ada".into(),
        full_name: "Ada Lovelace".into(),
        email: "ada@campus.example".into(),
        groups: vec!["ml".into()],
        signed_in_at: Timestamp(21),
    }
}

fn user_view() -> client::UserView {
    client::UserView {
        user: user(),
        rights: rights(),
        open_id: Some(open_id()),
        created_at: Timestamp(15),
        key_count: 2,
        profile: Some(profile()),
        follows_groups: true,
        email: "ada@example.org".into(),
        sends: Some(client::NotifyChannel::Mail),
        is_suspended: true,
        sign_in_by: Some(Timestamp(22)),
        keys: vec![key_view()],
        unix_name: Some("J_Doe".parse().unwrap()),
    }
}

fn user_changes() -> Vec<Sample> {
    let accounts = client::AccountList { accounts: vec![account()] };
    vec![
        sample(&rights()),
        sample(&open_id()),
        sample(&token_request()),
        sample(&accounts),
        sample(&client::UserAdd {
            user: user(),
            role: UserRole::Operator,
            accounts: vec![account()],
            expires_at: Some(Timestamp(16)),
            open_id: Some(open_id()),
            token: token_request(),
            unix_name: Some("J_Doe".parse().unwrap()),
        }),
        sample(&client::UserToken { user: user(), token: token_request() }),
        sample(&client::TokenRegistered {
            key: KEY,
            expires_at: Timestamp(17),
            controllers: vec!["c1.berlin:7000".to_owned()],
            new_accounts: vec![account()],
        }),
        sample(&client::UserSet {
            user: user(),
            role: Some(UserRole::Admin),
            accounts: Some(accounts),
            expires_at: Some(Timestamp(18)),
            open_id: Some(open_id()),
            known_keys_only: true,
            removes_unix_name: true,
            follows_groups: true,
            email: Some("ada@example.org".into()),
            sends: Some(client::NotifyChannel::Mail),
            unix_name: Some("J_Doe".parse().unwrap()),
        }),
        sample(&client::UserChanged { user: user_view(), new_accounts: vec![account()] }),
        sample(&client::UserRemove { user: user(), key: Some(KEY), cancel_jobs: true }),
        sample(&client::UserRemoved { active_jobs: 4 }),
    ]
}

fn user_views() -> Vec<Sample> {
    vec![
        sample(&client::UserList { user: Some(user()), after: Some("abe".parse().unwrap()) }),
        sample(&key_view()),
        sample(&user_view()),
        sample(&profile()),
        sample(&client::UserViews {
            revision: Revision(19),
            users: vec![user_view()],
            has_more: true,
        }),
        sample(&client::PrincipalView {
            user: user(),
            role: UserRole::Viewer,
            accounts: vec![account()],
            sees_all_accounts: true,
            key: Some(key_view()),
            expires_at: Some(Timestamp(20)),
            methods: vec!["job.list".to_owned()],
            sign_in_by: Some(Timestamp(23)),
            sign_in_warning: Some("sign in".into()),
        }),
        sample(&status()),
    ]
}

fn credentials() -> Vec<Sample> {
    let proof = join::TokenProof { key: KEY, signature: Blob(vec![5; 64]) };
    vec![
        sample(&proof),
        sample(&join::LoginRequest { proof: proof.clone(), csr: Blob(vec![0x30, 10]) }),
        sample(&join::LoginAccept {
            certificate: Blob(vec![0x30, 11]),
            ca: Blob(vec![0x30, 12]),
            controllers: vec!["c1.berlin:7000".to_owned()],
        }),
        sample(&client::GatewayCall {
            proof,
            method: Method::JobList,
            body: Blob(vec![8, 1]),
            address: "192.0.2.7".to_owned(),
        }),
        sample(&client::AuthorityKey { key: Blob(vec![0x30, 13]), ring: Blob(vec![15]) }),
        sample(&client::PurgeRequest {
            account: Some("acme".parse().unwrap()),
            listed_in: Revision(7),
            list: Some("bolt".parse().unwrap()),
        }),
        sample(&client::AccountContents {
            revision: Revision(7),
            files: vec!["results of train: 1 KiB".into()],
            stored_bytes: 1_024,
            removed_users: vec!["ada".parse().unwrap()],
            changed_users: vec!["bob".parse().unwrap()],
            registries: vec!["registry.example".into()],
            secrets: vec!["HF_TOKEN".into()],
            data_sets: vec!["acme/scans".parse().unwrap()],
            public_data_sets: vec!["acme/samples".parse().unwrap()],
        }),
        sample(&client::NodeRemoved {
            pending: "its leases".to_owned(),
            jobs: vec![specs::id::JobId(7)],
            pending_files: 2,
        }),
    ]
}

fn api_tokens() -> Vec<Sample> {
    let options = client::ApiTokenOptions {
        name: "ci".into(),
        ttl: Some(Millis(5)),
        role: Some(UserRole::Viewer),
    };
    let view = client::ApiTokenView {
        id: KEY,
        user: user(),
        name: "ci".into(),
        role: UserRole::Viewer,
        created_at: Timestamp(12),
        expires_at: Timestamp(17),
        has_expired: true,
        creator: Some(KeyId(2)),
    };
    let registered = client::TokenRegistered {
        key: KEY,
        expires_at: Timestamp(17),
        controllers: vec!["c1.berlin:7000".to_owned()],
        new_accounts: vec![account()],
    };
    vec![
        sample(&options),
        sample(&view),
        sample(&client::ApiTokenCreate {
            public_key: Blob(vec![1]),
            signature: Blob(vec![2]),
            options,
        }),
        sample(&client::ApiTokenCreated { view: view.clone(), registered }),
        sample(&client::ApiTokenRevoke { key: KEY }),
        sample(&client::ApiTokenViews {
            revision: Revision(3),
            tokens: vec![view],
            ttl_max: Millis(9),
            ttl_default: Millis(8),
        }),
    ]
}

fn endpoint_keys() -> Vec<Sample> {
    let endpoint =
        EndpointId { account: account(), name: "chat".parse().unwrap(), user: Some(user()) };
    let credential = client::EndpointCredential { label: endpoint.label(), digest: Blob(vec![1]) };
    let visitor = client::EndpointVisitor {
        id: credential.id(),
        user: user(),
        enters_all: true,
        is_invited: true,
    };
    let view = client::EndpointKeyView {
        id: KEY,
        endpoint: endpoint.clone(),
        name: "shop".into(),
        user: user(),
        created_at: Timestamp(12),
        expires_at: Some(Timestamp(17)),
        refusal: "expired".into(),
        enters_all: true,
    };
    vec![
        sample(&credential),
        sample(&visitor),
        sample(&view),
        sample(&client::EndpointKeyAdd {
            endpoint: endpoint.name,
            account: Some(account()),
            digest: Blob(vec![1]),
            name: "shop".into(),
            ttl: Some(Millis(5)),
        }),
        sample(&client::EndpointKeyRemove { key: KEY }),
        sample(&client::EndpointKeyViews { revision: Revision(3), keys: vec![view] }),
        sample(&client::VisitorQuery { ids: vec![KEY] }),
        sample(&client::EndpointVisitors { visitors: vec![visitor] }),
    ]
}

fn audit_log() -> Vec<Sample> {
    let actor =
        client::Actor { name: "ada".to_owned(), key: Some(KEY), address: "192.0.2.7".to_owned() };
    let value = client::AuditValue {
        name: "role".to_owned(),
        before: Some("admin".to_owned()),
        after: Some("viewer".to_owned()),
    };
    let object = client::AuditObject {
        name: "user/bob".to_owned(),
        values: vec![value.clone()],
        refusal: "forbidden".to_owned(),
    };
    let entry = client::AuditEntry {
        number: 21,
        previous: Blob(vec![6; 32]),
        at: Timestamp(22),
        revision: Revision(23),
        actor: actor.clone(),
        gateway: Some(client::Actor { name: "portal".to_owned(), ..actor.clone() }),
        verb: "user.set".to_owned(),
        outcome: "done".to_owned(),
        objects: vec![object.clone()],
        repeats: 2,
    };
    let position = client::AuditPosition { number: 24, hash: Blob(vec![7; 32]) };
    let defect = client::AuditDefect { first: 25, last: 26, kind: AuditDefectKind::Missing };
    vec![
        sample(&actor),
        sample(&value),
        sample(&object),
        sample(&entry),
        sample(&client::AuditList {
            since: Timestamp(27),
            user: "ada".to_owned(),
            verb: "job".to_owned(),
            before: 28,
            limit: 29,
        }),
        sample(&client::AuditEntries { entries: vec![entry], next: 30, missing: 31 }),
        sample(&position),
        sample(&client::AuditVerify { after: Some(position.clone()) }),
        sample(&defect),
        sample(&client::AuditVerified {
            controller: ControllerId(3),
            first: 32,
            reached: position,
            is_complete: true,
            defects: vec![defect],
        }),
    ]
}

fn revocations() -> Vec<Sample> {
    let key = revocation::RevokedKey { key: KEY };
    let lowered = revocation::LoweredUser { user: user(), rights: rights() };
    let subjects = [
        revocation::Revoked::Key(key.clone()),
        revocation::Revoked::Controller(ControllerId(4)),
        revocation::Revoked::User(user()),
        revocation::Revoked::Rights(lowered.clone()),
        revocation::Revoked::Node(node("n07")),
    ];
    let entries = subjects.map(|subject| revocation::RevocationEntry {
        revision: Revision(33),
        subject,
        call: Some(CallId(34)),
    });
    let signed = revocation::SignedUpdate { body: Blob(vec![8, 2]), signature: Blob(vec![9; 64]) };
    vec![
        sample(&key),
        sample(&lowered),
        sample(&entries[0]),
        sample(&revocation::RevocationUpdate {
            site: site("berlin"),
            number: 35,
            digest: 36,
            base: Some(37),
            is_whole: true,
            entries: entries.to_vec(),
        }),
        sample(&signed),
        sample(&revocation::HeldList {
            number: 38,
            digest: Some(39),
            updates: vec![signed.clone()],
        }),
        sample(&revocation::ReportTrailer {
            holds_lists: true,
            digest: Some(40),
            next_key: Some(Blob(vec![11; 32])),
        }),
        sample(&revocation::OrdersTrailer {
            update: Some(signed),
            wants_list: true,
            chain: Some(super::joins::key_chain()),
        }),
        sample(&client::RevocationQuery { wait: Millis(41) }),
        sample(&client::RevocationStatus {
            number: 42,
            controllers: vec![ControllerId(5)],
            nodes: vec![node("n08")],
            peers: vec![site("giga")],
        }),
    ]
}

//! Every method, called by every role, on every path into the site.

use fabric_quic::connection::Connection;
use fabric_quic::redeem::login::gateway_call;
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::wire::client::{Empty, UserRole, UserSet};
use specs::wire::method::{Method, Plane, rpc};

use crate::site::{Site, call, call_raw};
use crate::users::{HOUR, no_change, stale};

// The expected rights are spelled out here, so that a change of the product's table fails.
const ANY_USER: &str = "job.serve exposed.show exposed.announce exposed.visitors \
    user.whoami stale.read sso.show";
const READ: &str = "job.list job.show job.wait job.logs job.why job.status job.count node.list \
    gpu.list health-limits.show site.list site.show grant.list loan.list capacity.show \
    controller.list controller.status upgrade.status quota.list reservation.list registry.list \
    secret.list data.list endpoint.list api-token.create api-token.list api-token.revoke \
    notebook.list \
    endpoint-key.list exposed.sign-in exposed.sign-out storage.list \
    store.list files.list event.list job.overview site.overview node.show history.show \
    sso.sign-out usage.report script.list script.site price.list credit.list exposed.list job.history";
const READ_ALL: &str = "token.list user.list audit.list audit.verify revocation.status usage.statement \
    authority.status";
const SUBMIT: &str = "job.submit job.check job.cancel job.set registry.login registry.logout \
    secret.set secret.remove script.change data.prepare data.commit data.change data.delete \
    import.start import.show files.export notebook.remove \
    endpoint-key.add endpoint-key.remove exposed.share \
    upload.prepare files.snapshot files.remove job.exec job.port-forward job.restart";
const OPERATE: &str = "node.remove node.drain node.enroll nodes.enroll node.fence node.reboot \
    node.clear-failures notebook.set \
    node.rename token.remove gpu.withhold burn-in.start health-limits.set site.probe quota.set \
    quota.remove account.remove signals.set weights.set data.set data.remove reservation.make \
    reservation.end site.pause loan.recall node.check-network price.set credit.enter";
const ADMINISTER: &str = "site.invite site.join site.set link.set controller.add \
    controller.remove controller.transfer backup.open backup.read upgrade.finalize \
    site.accept site.join-listed upgrade.rehearse \
    user.add user.set user.remove user.token site.leave lend.set \
    endpoint.add endpoint.remove authority.prepare authority.rotate \
    store.enrol store.remove sso.set backup.records recovered.list recovered.remove";

/// No request decodes from these bytes, so a permitted call changes nothing.
const MALFORMED: &[u8] = &[0xff];

struct Case {
    name: &'static str,
    role: UserRole,
    accounts: &'static [&'static str],
    rights: &'static [&'static str],
}

const CASES: &[Case] = &[
    Case { name: "reader", role: UserRole::Viewer, accounts: &["a"], rights: &[ANY_USER, READ] },
    Case {
        name: "auditor",
        role: UserRole::Viewer,
        accounts: &[],
        rights: &[ANY_USER, READ, READ_ALL],
    },
    Case {
        name: "ada",
        role: UserRole::Submitter,
        accounts: &["a"],
        rights: &[ANY_USER, READ, SUBMIT],
    },
    Case {
        name: "olga",
        role: UserRole::Operator,
        accounts: &[],
        rights: &[ANY_USER, READ, READ_ALL, SUBMIT, OPERATE],
    },
    Case {
        name: "root",
        role: UserRole::Admin,
        accounts: &[],
        rights: &[ANY_USER, READ, READ_ALL, SUBMIT, OPERATE, ADMINISTER],
    },
    Case {
        name: "portal",
        role: UserRole::Gateway,
        accounts: &[],
        rights: &[ANY_USER, "gateway.call sso.sign-in notify.events notify.jobs notify.budgets"],
    },
];

impl Case {
    fn permits(&self, method: Method) -> bool {
        self.rights.iter().flat_map(|names| names.split(' ')).any(|it| it == method.as_str())
    }
}

/// Methods of the token plane are open to anyone, and require a proof in their body.
fn methods_of_members() -> impl Iterator<Item = Method> {
    Method::ALL.iter().copied().filter(|method| method.plane() != Plane::Token)
}

async fn is_permitted(client: &Connection, method: Method, body: &[u8]) -> bool {
    !call_raw(client, method, body).await.is_err_and(|fault| fault.code == FaultCode::Forbidden)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_calls_exactly_its_methods_at_the_leader_and_at_a_follower() {
    let site = Box::pin(Site::start()).await;
    for case in CASES {
        let name = case.name;
        let credentials = site.add_user(name, case.role, case.accounts).await;
        for address in [site.leader, site.follower] {
            let client = site.connect_as(&credentials, address).await;
            for method in methods_of_members() {
                let permitted = is_permitted(&client, method, MALFORMED).await;
                assert_eq!(permitted, case.permits(method), "{name}: {method} at {address}");
            }
            for method in methods_of_members() {
                let answer = call_raw(&client, Method::StaleRead, &stale(method, MALFORMED)).await;
                let is_forbidden = answer.as_ref().is_err_and(|it| it.code == FaultCode::Forbidden);
                assert_eq!(!is_forbidden, case.permits(method), "{name}: stale {method}");
            }
            let view = call(&client, rpc::UserWhoami, &Empty {}).await.unwrap();
            let expected = methods_of_members().filter(|method| case.permits(*method));
            let mut expected: Vec<&str> = expected.map(Method::as_str).collect();
            expected.sort_unstable();
            assert_eq!(view.methods, expected, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_passes_on_exactly_the_methods_of_its_caller() {
    let site = Box::pin(Site::start()).await;
    let gateway = site.add_user("gate", UserRole::Gateway, &[]).await;
    let client = site.connect_as(&gateway, site.follower).await;
    for case in CASES {
        site.invite(case.name, case.role, case.accounts).await;
        let token = site.reusable_token(case.name, HOUR, None).await;
        for method in Method::ALL.iter().copied() {
            let body = MALFORMED.to_vec();
            let passed = gateway_call(&site.env, &client, &token, method, body, String::new());
            let passed = passed.unwrap().encode();
            let direct = [
                Method::GatewayCall,
                Method::SsoSignIn,
                Method::StaleRead,
                Method::AuthorityRotate,
            ];
            assert_eq!(
                is_permitted(&client, Method::GatewayCall, &passed).await,
                case.permits(method) && !direct.contains(&method),
                "{}: {method}",
                case.name
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_change_applies_to_open_connections() {
    let site = Box::pin(Site::start()).await;
    let olga = site.add_user("olga", UserRole::Operator, &["a"]).await;
    let admin = site.connect(site.leader).await;
    let at_leader = site.connect_as(&olga, site.leader).await;
    let at_follower = site.connect_as(&olga, site.follower).await;
    for role in [UserRole::Viewer, UserRole::Operator, UserRole::Submitter] {
        let change = UserSet { role: Some(role), ..no_change("olga") };
        call_raw(&admin, Method::UserSet, &change.encode()).await.unwrap();
        for client in [&at_leader, &at_follower] {
            let permitted = is_permitted(client, Method::NodeDrain, MALFORMED).await;
            assert_eq!(permitted, role == UserRole::Operator, "{role}");
        }
    }
    site.await_audit_entry("olga", Method::NodeDrain, "forbidden").await;
}

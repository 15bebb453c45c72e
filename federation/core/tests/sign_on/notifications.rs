//! The recipients of notifications.

use federation_core::{
    Command, Reply, UpdateUser, VerifiedClaims, low_budget, notify_remark, watched_job,
};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::job::notify::NotifyEvent;
use specs::unit::Timestamp;
use specs::usage::{Budget, Spending};
use specs::version::ClusterVersion;
use specs::wire::client::{NotifyChannel, UserRole, UserSet};

use super::lab::{Lab, ada, unchanged};
use crate::common::job;

fn lab() -> Lab {
    let mut lab = Lab::current();
    lab.site.raise_to(ClusterVersion::BILLING);
    lab
}

fn spec() -> JobSpec {
    JobSpec { notify: NotifyEvent::End.bit(), ..job("acme", 1, 1) }
}

fn email(address: &str) -> UserSet {
    UserSet { email: Some(address.into()), ..unchanged("ada") }
}

fn address(lab: &Lab) -> Option<String> {
    let state = &lab.site.state;
    let job = watched_job(state, state.jobs.get(&JobId(1)).unwrap(), lab.site.wall());
    Some(job.unwrap().recipient?.email)
}

fn remark(lab: &Lab) -> String {
    notify_remark(&lab.site.state, &"ada".parse().unwrap(), &spec()).unwrap_or_default()
}

#[test]
fn a_message_goes_only_to_the_submitter_while_it_has_access() {
    let mut lab = lab();
    lab.sign_in(&VerifiedClaims { email: "ada@campus.example".into(), ..ada() });
    lab.site.submit(1, spec());
    lab.set_user(email("ada@example.org"));
    assert_eq!(address(&lab).unwrap(), "ada@example.org");
    lab.set_user(email(""));
    assert_eq!(address(&lab).unwrap(), "ada@campus.example");
    lab.unmap("staff");
    assert_eq!(address(&lab), None);
    lab.remove_user("ada");
    lab.add_user("ada", UserRole::Submitter, &["acme"]);
    assert_eq!(address(&lab), None);
}

#[test]
fn an_invalid_address_or_sender_is_refused() {
    let mut lab = lab();
    lab.add_user("ada", UserRole::Submitter, &["acme"]);
    let texts = ["ada", "a@b.example,c@d.example", "a@b.example\nBcc: c", "a%c.example@b.example"];
    let sender = UserSet { sends: Some(NotifyChannel::Mail), ..unchanged("ada") };
    for change in texts.map(email).into_iter().chain([sender]) {
        let command = Command::UpdateUser(UpdateUser { change });
        assert_eq!(command.since(), ClusterVersion::BILLING);
        assert!(matches!(lab.site.apply(command), Reply::Refused(_)));
    }
}

#[test]
fn a_submitter_is_told_if_no_message_can_arrive() {
    let mut lab = lab();
    lab.add_user("ada", UserRole::Submitter, &["acme"]);
    lab.add_user("notify", UserRole::Gateway, &[]);
    assert!(remark(&lab).contains("no sender"));
    lab.set_user(UserSet { sends: Some(NotifyChannel::Webhook), ..unchanged("notify") });
    assert_eq!(remark(&lab), "");
    lab.set_user(UserSet { sends: Some(NotifyChannel::Mail), ..unchanged("notify") });
    assert!(remark(&lab).contains("user set ada --email"));
    lab.set_user(email("ada@example.org"));
    assert_eq!(remark(&lab), "");
}

#[test]
fn a_low_budget_is_reported_to_the_users_above_and_below_its_account() {
    let mut lab = lab();
    for (name, account) in [("ada", "acme"), ("bob", "acme/a/b"), ("eve", "acme/ab")] {
        lab.add_user(name, UserRole::Submitter, &[account]);
    }
    let recipients = [89, 90].map(|gpu_micros| {
        let used = Spending { gpu_micros, nano_euros: 0 };
        let budget =
            Budget { gpu_micros: Some(100), since: Some(Timestamp(1)), used, ..Budget::default() };
        let low = low_budget(&lab.site.state, &"acme/a".parse().unwrap(), budget, lab.site.wall())?;
        Some(Vec::from_iter(low.recipients.iter().map(|it| it.user.as_str())).join(" "))
    });
    assert_eq!(recipients, [None, Some("ada bob".into())]);
}

//! Expired tokens, sessions and invitations leave the state.

use federation_core::{AddUserToken, Command, IssueToken, NewToken, Reply, TokenKind, first_use};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::{KeyId, TokenId};
use specs::wire::client::UserRole;

use super::api_tokens::{DAY, role_of, upgraded_lab};
use super::lab::{Lab, MINUTE, ada};

/// The token lasts a day.
fn add_token(lab: &mut Lab, user: &str, is_reusable: bool) -> KeyId {
    let at = lab.site.wall();
    let token = NewToken { is_reusable, ..lab.token(at.after(DAY)) };
    let key = token.key;
    let add = AddUserToken { user: user.parse().unwrap(), token, at };
    assert_eq!(lab.site.apply(Command::AddUserToken(add)), Reply::Done);
    key
}

fn sweep_after(lab: &mut Lab, days: u64) {
    lab.site.advance(DAY.times(days));
    for _ in 0..2 {
        lab.site.advance(MINUTE);
        lab.site.poll();
    }
}

#[test]
fn every_kind_is_removed_thirty_days_after_its_end() {
    let lab = &mut upgraded_lab();
    lab.site.advance(DAY.times(100));
    let lasting = lab.add_user("bob", UserRole::Viewer, &[]);
    let reusable = add_token(lab, "bob", true);
    add_token(lab, "bob", false);
    lab.sign_in(&ada());
    let ended = lab.sign_in(&ada());
    lab.end(&ended);
    for (id, &kind) in (1..).zip(TokenKind::ALL) {
        let expires_at = lab.site.wall().after(DAY);
        let issue = IssueToken {
            token: TokenId(id),
            kind,
            key: Blob(vec![1]),
            bound: String::new(),
            expires_at,
        };
        assert_eq!(lab.site.apply(Command::IssueToken(issue)), Reply::Done);
    }
    let before = lab.site.state.clone();
    sweep_after(lab, 29);
    assert_eq!(lab.site.state.keys, before.keys);
    sweep_after(lab, 1);
    assert_eq!(lab.site.state.tokens, before.tokens);
    assert_eq!(role_of(lab, reusable), Err(FaultCode::TokenExpired));
    sweep_after(lab, 1);
    assert_eq!(Vec::from_iter(lab.site.state.keys.keys()), [&lasting]);
    assert_eq!(lab.site.state.tokens.len(), 0);
    assert_eq!(role_of(lab, reusable), Err(FaultCode::TokenInvalid));
    assert_eq!(lab.site.state.access, before.access);
}

#[test]
fn a_forgotten_token_does_not_return_as_an_unknown_key() {
    let lab = &mut upgraded_lab();
    assert!(lab.user("admin").rights.accepts_unknown_keys);
    let key = add_token(lab, "admin", true);
    sweep_after(lab, 31);
    assert!(!lab.site.state.keys.contains(&key));
    assert_eq!(first_use(&lab.site.state, &"admin".parse().unwrap(), key, false), None);
}

#[test]
fn the_removal_of_a_used_enrolment_token_is_recorded() {
    let lab = &mut upgraded_lab();
    lab.site.start_agent("n1", 8);
    sweep_after(lab, 30);
    assert_eq!(lab.site.state.tokens.len(), 0);
    assert!(lab.site.state.access.has_forgotten_enrolments);
}

#[test]
fn one_wrong_reading_of_the_date_removes_nothing() {
    let lab = &mut upgraded_lab();
    add_token(lab, "admin", true);
    let site = &mut lab.site;
    for days_ahead in [400, 0, 400, 0] {
        site.advance(MINUTE);
        let now = site.instant();
        let at = site.wall().after(DAY.times(days_ahead));
        let (commands, _) = site.leader.poll_commands(now, at, &site.state);
        assert!(!commands.iter().any(|it| matches!(it, Command::ForgetExpiredTokens(_))));
    }
}

#[test]
fn an_older_site_version_keeps_its_tokens() {
    let lab = &mut Lab::new();
    let key = add_token(lab, "admin", true);
    sweep_after(lab, 31);
    assert!(lab.site.state.keys.contains(&key));
}

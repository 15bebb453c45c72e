//! The steps for files, without a site.

use std::collections::BTreeMap;
use std::{env, fs};

use specs::codec::Message;
use specs::jobfile::{Format as FileFormat, read_large_as};
use specs::signals::SiteCosts;
use specs::site::{SiteSettings, Terms};
use specs::wire::client::{PrincipalView, UserRole};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000);
const ADMIN: &str = "users: {admin: {role: admin}}";

/// Compares a schema with its file in `specs/schemas`, and writes it with `UPDATE=1`.
pub(crate) fn check_schema<T: schemars::JsonSchema>(name: &str) {
    let mut schema = schemars::schema_for!(T).to_value();
    schema.sort_all_objects();
    // A file may omit a key, but not leave it empty.
    let made = format!("{:#}\n", without_nulls(schema));
    let path = format!("{}/../../specs/schemas/{name}", env!("CARGO_MANIFEST_DIR"));
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &made).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == made, "renew {name} with UPDATE=1");
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let kept = items.into_iter().filter(|it| it != "null" && it["type"] != "null");
            kept.map(without_nulls).collect()
        }
        Value::Object(fields) => {
            Value::Object(fields.into_iter().map(|(name, it)| (name, without_nulls(it))).collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

fn parse(sections: &str) -> Result<SiteFile, JobFileError> {
    let text = format!("apiVersion: spillway/v1\nkind: Site\n{sections}\n");
    read_large_as(&text, FileFormat::Yaml, "site.yaml", format::KIND, Ok)
}

fn site(sections: &str) -> CurrentSite {
    let mut file = parse(sections).unwrap();
    defaults::normalize(&mut file);
    let caller = PrincipalView {
        user: "admin".parse().unwrap(),
        role: UserRole::Admin,
        accounts: Vec::new(),
        sees_all_accounts: true,
        key: None,
        expires_at: None,
        methods: Vec::new(),
        sign_in_by: None,
        sign_in_warning: None,
    };
    let mut encoded = vec![0x0a, u8::try_from(Terms::default().encode().len()).unwrap()];
    encoded.extend(Terms::default().encode());
    CurrentSite {
        file,
        settings: SiteSettings::decode(&encoded).unwrap(),
        costs: SiteCosts::default(),
        group_users: BTreeMap::new(),
        peers: Vec::new(),
        caller,
    }
}

/// The steps as `diff` prints them, or the error.
fn plan(before: &str, file: &str, prunes: bool) -> Result<String, String> {
    let current = site(before);
    let planned = steps_for(&current, &parse(file).unwrap(), prunes, NOW).and_then(|(_, steps)| {
        rehearsal::check(&"berlin".parse().unwrap(), &current, &steps, NOW)?;
        Ok(steps.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    });
    planned.map_err(|error| error.to_string())
}

#[test]
fn the_schema_of_a_site_is_the_one_checked_in() {
    check_schema::<SiteFile>("site.json");
}

#[test]
fn only_prune_removes_and_only_within_the_sections_of_the_file() {
    let before = format!(
        "{ADMIN}\naccounts: {{acme: {{cpus: 8, weight: 2}}, old: {{}}}}\nprices: {{models: {{all: 3}}}}"
    );
    let file = "accounts: {acme: {weight: 3}}";
    assert_eq!(plan(&before, file, false).unwrap(), "change account acme\n  ~ weight: 2 -> 3");
    assert_eq!(
        plan(&before, file, true).unwrap(),
        "change account acme\n  - cpus: 8\n  ~ weight: 2 -> 3\nremove account old"
    );
}

#[test]
fn defaults_that_are_written_out_are_no_difference() {
    let before = "accounts: {acme: {budget: {hours: 5}}}\nlend: {all: {all: {gpus: 8}}}";
    let file = "accounts: {acme: {weight: 1, priorityMax: 100, limits: {all: {guaranteed: 0}}, \
                budget: {hours: 5.0, period: month, mode: queue}}}\n\
                lend: {all: {all: {gpus: 8, keep: 0, notice: 600s, minRun: 0, weight: 1}}}";
    for prunes in [false, true] {
        assert_eq!(plan(before, file, prunes).unwrap(), "");
    }
}

#[test]
fn prune_keeps_the_caller_and_the_accounts_of_remaining_users() {
    let before = "users: {admin: {role: admin}, ada: {role: submitter, accounts: [acme/lab]}}\n\
                  accounts: {acme: {cpus: 8}, acme/lab: {cpus: 2}}";
    let ada = "users: {ada: {role: submitter, accounts: [acme/lab]}}";
    assert_eq!(plan(before, &format!("{ada}\naccounts: {{}}"), true).unwrap(), "");
    let with_parent = plan(before, &format!("{ada}\naccounts: {{acme: {{cpus: 8}}}}"), true);
    assert_eq!(with_parent.unwrap(), "remove account acme/lab\n  - cpus: 2");
}

#[test]
fn last_lasting_administrator_stays() {
    let before =
        "users: {admin: {role: admin, expires: '2099-01-01T00:00:00Z'}, root: {role: admin}}";
    let error = plan(before, "users: {}", true).unwrap_err();
    assert!(error.contains("root is the last administrator"), "{error}");
    let steps = plan(before, "users: {zoe: {role: admin}}", true).unwrap();
    assert!(steps.starts_with("create user zoe") && steps.contains("remove user root"), "{steps}");
}

#[test]
fn a_change_that_the_site_would_refuse_is_found_with_its_field() {
    let provider = "issuer: 'https://id.example.org', clientId: x";
    for (file, expected) in [
        ("accounts: {a: {limits: {all: {max: 2, guaranteed: 4}}}}", "`accounts.a`: 4 GPUs cannot"),
        ("accounts: {a: {priorityMax: 9}, a/b: {priorityDefault: 10}}", "`accounts.a/b`: `prio"),
        ("accounts: {a: {budget: {mode: stop}}}", "`accounts.a.budget`: needs"),
        ("users: {ada: {role: submitter}}", "`users.ada`: a submitter needs an account"),
        ("users: {ada: {role: viewer, email: ada}}", "`users.ada`: the e-mail address"),
        ("users: {admin: {role: viewer}}", "`users.admin`: would take away"),
        ("prices: {accounts: {nobody: {models: {all: 1}}}}", "there is no account nobody"),
        ("costs: {pue: 0.5}", "`costs`: a power usage"),
        ("lend: {all: {all: {gpus: 1, notice: 11m}}}", "`lend`: a notice is at most"),
        ("settings: {nodeLease: 1s}", "`settings`: `node-lease` must be"),
        ("sso: {providers: {default: {issuer: 'https://id.example.org'}}}", "client id"),
        (
            &format!(
                "sso: {{providers: {{x: {{{provider}, maxRole: viewer, groups: {{g: {{role: admin}}}}}}}}}}"
            ),
            "`sso.providers.x`: the provider x may not grant",
        ),
    ] {
        let error = plan(ADMIN, file, false).unwrap_err();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

#[test]
fn limits_of_a_provider_and_its_groups_can_change_together() {
    let [before, after] = ["acme", "other"].map(|account| {
        format!(
            "sso: {{providers: {{x: {{issuer: 'https://id.example.org', clientId: x, accounts: \
             [{account}], groups: {{g: {{role: submitter, accounts: [{account}]}}}}}}}}}}"
        )
    });
    assert!(plan(&before, &after, false).unwrap().starts_with("change provider x"));
}

#[test]
fn budget_that_does_not_renew_keeps_its_count() {
    let current = site("accounts: {a: {budget: {hours: 5, eur: 9, period: once}}}");
    let raised = parse("accounts: {a: {budget: {hours: 7}}}").unwrap();
    let (_, steps) = steps_for(&current, &raised, false, NOW).unwrap();
    let [SiteRequest::Account(request)] = steps[0].requests.as_slice() else { panic!("{steps:?}") };
    assert_eq!(request.budget.unwrap().is_monthly, None);
    let fewer = parse("accounts: {a: {budget: {hours: 7, period: once}}}").unwrap();
    assert!(steps_for(&current, &fewer, true, NOW).is_err());
}

#[test]
fn mistakes_in_the_text_have_their_line() {
    for (sections, expected, line) in [
        ("accounts:\n  acme:\n    wieght: 2", "did you mean `weight`", 5),
        ("accounts:\n  acme: {}\n  beta: {}\n  acme: {}", "acme", 6),
        ("accounts:\n  acme:\n    cpus:", "has no value", 5),
        ("users:\n  ada:\n    role: boss", "boss", 5),
        ("costs:\n  energy: 0,21", "is not a number", 4),
        ("accounts:\n  Not Valid: {}", "Not Valid", 4),
    ] {
        let error = parse(sections).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(error.place().unwrap().line, line, "{error}");
    }
}

#[test]
fn printed_file_is_read_as_the_same() {
    let mut file = parse(
        "settings: {}\nweights: {}\ncosts: {}\nlend: {}\nprices: {}\nusers: {}\n\
         accounts: {'2027': {storage: 1536Gi}, 'no': {maxPrice: 0.000001}}\n\
         sso: {providers: {default: {groups: {'/a b: #c': {role: viewer}, 'true': {role: admin}}}}}",
    )
    .unwrap();
    defaults::normalize(&mut file);
    let text = yaml_text(&to_tree(&file));
    let again: SiteFile = read_large_as(&text, FileFormat::Yaml, "x", format::KIND, Ok).unwrap();
    assert_eq!(again, file, "{text}");
}

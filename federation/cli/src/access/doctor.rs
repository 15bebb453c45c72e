//! The findings of `federation doctor` about keys and the audit log.

use federation_client::display::joined;
use federation_controller::Findings;
use specs::wire::client::AccessStatus;

pub(crate) fn site(findings: &mut Findings, status: &AccessStatus) {
    if status.accepts_unknown_keys {
        let detail = "any key that the site's authority has certified for `admin` is accepted";
        let advice = "use each context of an administrator once, check `federation user show admin`, \
                      then run `federation user set admin --known-keys-only`";
        findings.warn("keys", detail, advice);
    }
    if !status.removed_controllers.is_empty() {
        let removed = joined(&status.removed_controllers);
        let detail = format!("removed controllers still hold the site's signing key: {removed}");
        findings.warn("signing key", detail, "replace it: `federation authority rotate FILE`");
    }
    if status.is_unprepared {
        let detail = "none is prepared, so a stolen signing key could not be replaced safely";
        let advice = "run `federation authority prepare FILE`, and keep the file offline";
        findings.warn("next key", detail, advice);
    }
}

pub(crate) fn controller(findings: &mut Findings, status: &AccessStatus) {
    if !status.usage_error.is_empty() {
        let advice = "free space there; until then the site's log keeps the records, and grows";
        findings.bad("usage records", status.usage_error.clone(), advice);
    } else if status.usage_missing > 0 {
        let advice = "it is fetching them from the other controllers; check again later";
        findings.warn(
            "usage records",
            format!("it lacks {} entries", status.usage_missing),
            advice,
        );
    }
    if !status.audit_error.is_empty() {
        let advice =
            "free space there, or correct `[audit]` in controller.toml; the site continues";
        findings.bad("audit log", status.audit_error.clone(), advice);
    } else if status.audit_missing > 0 {
        let detail = format!("it lacks {} entries", status.audit_missing);
        findings.warn(
            "audit log",
            detail,
            "it is fetching them from the other controllers; check again later",
        );
    }
}

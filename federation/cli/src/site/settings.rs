//! `federation site set`.

use clap::Args;
use serde_json::json;
use specs::site::{LendRule, LendRules, SiteSetRequest, SiteSettings, Terms};
use specs::wire::method::Method;

use crate::app::App;
use crate::controller::args::{TermsArgs, parse_lend};
use crate::error::Outcome;
use crate::gpu::classes::{ClassScope, SiteClasses, warn_of_shadowed};
use crate::options::{Format, FormatArgs};
use crate::output::{self, note, pairs};

#[derive(Debug, Args)]
pub(crate) struct SiteSetArgs {
    #[command(flatten)]
    terms: TermsArgs,
    /// Lend up to MAX GPUs of a class, or of `all`, to peers; keep KEEP of the class free. In place of all that was said
    /// before
    #[arg(long, value_parser = parse_lend, value_name = "CLASS=MAX[:KEEP]")]
    lend: Vec<LendRule>,
    /// Lend nothing more; guests that run stay until they end
    #[arg(long, conflicts_with = "lend")]
    no_lend: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, args: SiteSetArgs) -> Outcome<()> {
    let SiteSetArgs { terms, lend: mut rules, no_lend, format } = args;
    let mut client = app.client()?;
    if rules.iter().any(|rule| rule.class.is_some()) {
        let existing = SiteClasses::read(&mut client, ClassScope::OwnSite).await?;
        for class in rules.iter_mut().filter_map(|rule| rule.class.as_mut()) {
            *class = existing.resolve_or_warn(class, "its rule lends nothing");
        }
        warn_of_shadowed(&rules);
    }
    let lend = (no_lend || !rules.is_empty()).then_some(LendRules { rules });
    let request = SiteSetRequest { terms: terms.changes(), lend };
    let settings: SiteSettings = client.change(Method::SiteSet, &request).await?;
    client.close().await;
    let output = app.output(format);
    if output.format() == Format::Json {
        return output.document("SiteSettings", json(&settings));
    }
    pairs(&rows(&settings))?;
    let SiteSettings { terms: new, before, .. } = &settings;
    let old = before.as_ref().unwrap_or(new);
    let pairs = [
        (request.terms.node_lease, old.node_lease, new.node_lease),
        (request.terms.loan_term, old.loan_term, new.loan_term),
    ];
    if pairs.iter().any(|(asked, old, new)| asked.is_some() && old <= new) {
        note("make a backup now: one from before a longer term would place jobs again too early");
    }
    let shortened = pairs.iter().filter(|(_, old, new)| old > new).map(|(_, old, _)| *old);
    if let Some(longest) = shortened.max() {
        note(&format!(
            "leases that were given before still run: what is lost is placed again by the old terms for {} more, counted anew \
             if another controller takes the lead",
            output::span(longest)
        ));
    }
    Ok(())
}

fn rows(settings: &SiteSettings) -> Vec<(&'static str, String)> {
    let Terms {
        node_lease,
        loan_term,
        suspect_node_after,
        suspect_peer_after,
        grant_idle,
        grant_term,
        heard_percent_min,
        spill_after,
    } = &settings.terms;
    let lends: Vec<String> = settings.lend.iter().map(lend_text).collect();
    vec![
        ("Node lease", output::span(*node_lease)),
        ("Loan term", output::span(*loan_term)),
        ("Suspect node after", output::span(*suspect_node_after)),
        ("Suspect peer after", output::span(*suspect_peer_after)),
        ("Grant idle", output::span(*grant_idle)),
        ("Grant term", output::span(*grant_term)),
        ("Heard percent min", heard_percent_min.to_string()),
        ("Spill after", output::span(*spill_after)),
        ("Lends", if lends.is_empty() { "nothing".into() } else { lends.join(", ") }),
    ]
}

/// A rule in the syntax of `--lend`.
fn lend_text(rule: &LendRule) -> String {
    let class = rule.class.as_ref().map_or_else(|| "all".into(), ToString::to_string);
    let keep = if rule.keep_free.0 == 0 { String::new() } else { format!(":{}", rule.keep_free) };
    format!("{class}={}{keep}", rule.gpus_max)
}

fn json(settings: &SiteSettings) -> serde_json::Value {
    let terms = &settings.terms;
    json!({
        "node_lease_ms": terms.node_lease.0,
        "loan_term_ms": terms.loan_term.0,
        "suspect_node_after_ms": terms.suspect_node_after.0,
        "suspect_peer_after_ms": terms.suspect_peer_after.0,
        "grant_idle_ms": terms.grant_idle.0,
        "grant_term_ms": terms.grant_term.0,
        "heard_percent_min": terms.heard_percent_min,
        "spill_after_ms": terms.spill_after.0,
        "lend": settings.lend.iter().map(lend_text).collect::<Vec<_>>(),
        "old_terms_count": settings.before.is_some(),
    })
}

//! Tells an operator what follows from a join under the site's present rules.

use federation_client::Client;
use federation_client::display::joined;
use federation_terminal::error::Outcome;
use federation_terminal::output;
use specs::id::{Country, SiteId};
use specs::site::LendRule;

use super::settings;

/// Peers with the same terms share a line.
pub(super) async fn note(client: &mut Client, peers: &[(&SiteId, Country)]) -> Outcome<()> {
    if peers.is_empty() {
        return Ok(());
    }
    let rules = settings::current(client).await?.lend;
    let mut groups: Vec<(String, Vec<&SiteId>)> = Vec::new();
    for (peer, _) in peers {
        let lent = lent_to(&rules, peer);
        match groups.iter_mut().find(|(text, _)| *text == lent) {
            Some((_, group)) => group.push(peer),
            None => groups.push((lent, vec![peer])),
        }
    }
    for (lent, group) in groups {
        output::note(&format!("the lend rules give {}: {lent}", joined(&group)));
    }
    let places: Vec<String> =
        peers.iter().map(|(peer, country)| format!("{peer} ({country})")).collect();
    output::note(&format!(
        "this site's jobs may spill to {} with their files, unless their residency or sites forbid \
         it; `federation site pause PEER` prevents that",
        places.join(", ")
    ));
    Ok(())
}

/// Describes the rules that apply to the peer. None applies after one for all models.
fn lent_to(rules: &[LendRule], peer: &SiteId) -> String {
    let mut parts = Vec::new();
    let mut lends = false;
    for rule in rules.iter().filter(|rule| rule.to.as_ref().is_none_or(|to| to == peer)) {
        let gpus = rule.gpus_max;
        let shared = if rule.to.is_none() && gpus.0 > 0 { " (for all peers together)" } else { "" };
        let others = if parts.is_empty() { "" } else { "other " };
        let model = rule.class.as_ref().map_or(others.into(), |class| format!("{class} "));
        let count = if gpus.0 == 0 { "no".into() } else { format!("up to {gpus}") };
        parts.push(format!("{count} {model}GPUs{shared}"));
        lends |= gpus.0 > 0;
        if rule.class.is_none() {
            break;
        }
    }
    if lends { parts.join(", ") } else { "nothing".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::args::parse_lend;

    #[test]
    fn rules_for_a_peer_precede_the_rules_for_all() {
        let [porto, paris] = ["porto", "paris"].map(|name| name.parse::<SiteId>().unwrap());
        let ban = LendRule { to: Some(porto.clone()), ..parse_lend("all=0").unwrap() };
        let rules = [ban, parse_lend("b200=0").unwrap(), parse_lend("all=8").unwrap()];
        assert_eq!(lent_to(&rules, &porto), "nothing");
        assert_eq!(
            lent_to(&rules, &paris),
            "no b200 GPUs, up to 8 other GPUs (for all peers together)"
        );
        assert_eq!(lent_to(&[], &paris), "nothing");
    }
}

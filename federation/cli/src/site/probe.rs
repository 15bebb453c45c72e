//! `federation site probe`: measures the network path to a peer in both directions, and suggests
//! the firewall changes that it needs.

use federation_client::documents::probe::ProbeReport;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::client::{SiteProbe, SiteProbed};
use specs::wire::method::rpc;
use specs::wire::peer::DialResult;

/// How long a controller may measure.
const WAIT: Millis = Millis(28_000);

pub(crate) async fn run(app: &App, site: SiteId, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let own = client.site().clone();
    let request = SiteProbe { site };
    let probed = client.poll(rpc::SiteProbe, &request, WAIT).await?;
    client.close().await;
    let output = app.output(format);
    output.one(&ProbeReport(&probed), None, || findings(&probed))?;
    for advice in advice(&own, &probed) {
        note(&advice);
    }
    if probed.is_linked { Ok(()) } else { Err(Failure::Exit(FaultCode::Unreachable.exit_code())) }
}

fn is_up(dials: &[DialResult]) -> bool {
    dials.iter().any(|it| it.error.is_empty())
}

fn described(dials: &[DialResult]) -> String {
    dials.iter().map(dial_text).collect::<Vec<_>>().join("; ")
}

fn dial_text(dial: &DialResult) -> String {
    match dial.error.as_str() {
        "" => format!("{} answers, after {} ms", dial.address, dial.span.0),
        error => error.to_owned(),
    }
}

fn bits(bytes: u64) -> String {
    format!("{} Mbit/s", bytes.saturating_mul(8) / 1_000_000)
}

/// The measurements, each with its label.
fn findings(probe: &SiteProbed) -> Vec<(&'static str, String)> {
    let mut found = vec![("Peer", probe.site.to_string()), ("Outbound", described(&probe.to))];
    if !probe.is_linked {
        let unfinished = if probe.unfinished {
            "open: its packets arrive here".to_owned()
        } else {
            format!("unknown: there is no connection to {} to ask over", probe.site)
        };
        found.push(("Inbound", unfinished));
        found.push(("Link", format!("down: {}", probe.error)));
        return found;
    }
    let whole = probe.round_trip_micros / 1_000;
    let part = probe.round_trip_micros % 1_000 / 100;
    let percent = probe.lost_permille / 10;
    let tenth = probe.lost_permille % 10;
    let clock = match (probe.clock_ahead, probe.clock_behind) {
        (Some(span), _) => format!("{} ms ahead", span.0),
        (None, Some(span)) => format!("{} ms behind", span.0),
        (None, None) => "unknown".to_owned(),
    };
    found.extend([
        ("Inbound", described(&probe.from)),
        ("Round trip", format!("{whole}.{part} ms")),
        ("Packets", format!("up to {} bytes", probe.packet_bytes)),
        ("Lost", format!("{percent}.{tenth} %")),
        ("Rate", format!("{} there, {} back", bits(probe.rate_to), bits(probe.rate_from))),
        ("Its clock", clock),
    ]);
    found
}

fn ports(dials: &[DialResult]) -> String {
    let addresses: Vec<&str> = dials.iter().map(|it| it.address.as_str()).collect();
    addresses.join(", ")
}

/// Suggested remedies.
fn advice(own: &SiteId, probe: &SiteProbed) -> Vec<String> {
    let site = &probe.site;
    let to = ports(&probe.to);
    let from = ports(&probe.from);
    if probe.is_linked {
        return match (is_up(&probe.to), is_up(&probe.from)) {
            (true, true) => Vec::new(),
            (true, false) => vec![format!(
                "{site} cannot connect to {own}; the link works over connections that {own} makes. For \
                 both ways, let UDP from {site} in to {from}"
            )],
            (false, _) => vec![format!(
                "{own} cannot connect to {site}; the link works over connections that {site} makes. For \
                 both ways, let UDP from {own} in to {to}"
            )],
        };
    }
    if probe.unfinished {
        return vec![format!(
            "UDP from {own} to {site} is closed, and the other direction is open: ask the network \
             administrators of both sites to let UDP from {own} out, and in to {to}; each \
             controller sends from the port that it listens on"
        )];
    }
    vec![
        format!(
            "no UDP comes back from {site}; which direction is closed is seen there: run `federation site \
             probe {own}` there first"
        ),
        format!(
            "if nobody can do that: its controllers may be stopped; or ask the network \
             administrators of both sites to let UDP through to {to}, and the answers back, in \
             packets of up to 1,280 bytes"
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probed(to: &str, from: Option<&str>, unfinished: bool) -> SiteProbed {
        let dialled = |address: &str, error: &str| {
            vec![DialResult { address: address.into(), error: error.into(), span: Millis(40) }]
        };
        SiteProbed {
            site: "giga".parse().unwrap(),
            to: dialled("10.2.0.2:7201", to),
            from: from.map(|error| dialled("10.1.0.2:7101", error)).unwrap_or_default(),
            is_linked: from.is_some(),
            round_trip_micros: 30_450,
            packet_bytes: 1_452,
            lost_permille: 3,
            rate_to: 125_000_000,
            rate_from: 1_250_000,
            clock_ahead: None,
            clock_behind: Some(Millis(70)),
            error: String::new(),
            unfinished,
        }
    }

    #[test]
    fn the_advice_names_the_closed_direction_and_the_port() {
        let own = "berlin".parse().unwrap();
        let advice_for = |it: &SiteProbed| advice(&own, it).join("\n");
        assert_eq!(advice_for(&probed("", Some(""), false)), "");
        let one_sided = advice_for(&probed("no answer in 3 s", Some(""), false));
        assert!(one_sided.contains("let UDP from berlin in to 10.2.0.2:7201"), "{one_sided}");
        let closed = advice_for(&probed("no answer in 3 s", None, true));
        assert!(closed.contains("UDP from berlin to giga is closed"), "{closed}");
        assert!(closed.contains("10.2.0.2:7201"), "{closed}");
        let dark = advice_for(&probed("no answer in 3 s", None, false));
        assert!(dark.contains("run `federation site probe berlin` there"), "{dark}");
        let found = findings(&probed("", Some(""), false));
        let texts: Vec<&str> = found.iter().map(|it| it.1.as_str()).collect();
        assert!(texts.contains(&"30.4 ms") && texts.contains(&"0.3 %"), "{texts:?}");
        assert!(texts.contains(&"1000 Mbit/s there, 10 Mbit/s back"), "{texts:?}");
    }
}

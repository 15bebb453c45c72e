//! `federation site link`: the speed of the link to each peer.

use clap::Subcommand;
use federation_client::documents::link::LinkRow;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::SiteId;
use specs::signals::{LINK_MBIT_DEFAULT, Link};
use specs::wire::client::SetLinkRequest;
use specs::wire::method::rpc;

use super::requests::{all, change};

pub(crate) async fn run(app: &App, command: LinkCommand) -> Outcome<()> {
    match command {
        LinkCommand::Ls(format) => {
            let (views, stale) = all(app, rpc::SiteList).await?;
            let peers = views.sites.iter().filter(|site| !site.own);
            let rows: Vec<LinkRow<'_>> = peers.map(LinkRow).collect();
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        LinkCommand::Set { peer, speed } => {
            change(app, rpc::LinkSet, &SetLinkRequest { peer, link: Some(speed) }).await
        }
        LinkCommand::Rm { peer } => {
            let (before, _) = all(app, rpc::SiteList).await?;
            let row = before.sites.iter().find(|site| site.site == peer).map(LinkRow);
            change(app, rpc::LinkSet, &SetLinkRequest { peer, link: None }).await?;
            app.note_deleted(row);
            note(&format!("placement assumes {LINK_MBIT_DEFAULT} Mbit/s for this link"));
            Ok(())
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// List the configured link speeds to peers
    Ls(FormatArgs),
    /// Set the speed of the link to a peer
    Set {
        peer: SiteId,
        /// Bits per second, such as `10Gbit` or `500Mbit`
        #[arg(value_parser = parse_speed)]
        speed: Link,
    },
    /// Remove the configured speed; 1 Gbit/s is then assumed
    Rm { peer: SiteId },
}

fn parse_speed(text: &str) -> Result<Link, String> {
    const HINT: &str = "write it as `10Gbit` or `500Mbit`";
    let units = [("Mbit", 1), ("Gbit", 1_000)];
    let found = units.iter().find_map(|(unit, mbit)| Some((text.strip_suffix(unit)?, *mbit)));
    let (digits, mbit) = found.ok_or(HINT)?;
    let count: u32 = digits.parse().map_err(|_| HINT)?;
    let speed = count.checked_mul(mbit).filter(|speed| *speed > 0).ok_or(HINT)?;
    Ok(Link { mbit_per_second: speed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_speed_has_a_unit() {
        assert_eq!(parse_speed("10Gbit"), Ok(Link { mbit_per_second: 10_000 }));
        assert!(["0Gbit", "10", "10G", "9999999Gbit"].iter().all(|it| parse_speed(it).is_err()));
    }
}

//! `federation site costs`: the prices, energy, carbon and water of each site.

use clap::{Args, Subcommand};
use federation_client::documents::costs::CostsRow;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{FormatArgs, parse_span};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::GpuClass;
use specs::unit::{MicroEuro, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::{SetCostsRequest, SetPriceRequest, SiteView};
use specs::wire::method::rpc;

use super::requests::{all, change};
use super::weights::own_weights;
use crate::decimal::{parse_euros, parse_thousandths};
use crate::gpu::classes::{ClassScope, SiteClasses};

pub(crate) async fn run(app: &App, command: CostsCommand) -> Outcome<()> {
    match command {
        CostsCommand::Ls(format) => {
            let (views, stale) = all(app, rpc::SiteList).await?;
            let rows: Vec<CostsRow<'_>> = rows(&views.sites).collect();
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        CostsCommand::Set(args) => set(app, args).await,
        CostsCommand::Clear => {
            let (before, _) = all(app, rpc::SiteList).await?;
            let nothing = SetCostsRequest { clear: true, ..SetCostsRequest::default() };
            change(app, rpc::SignalsSet, &nothing).await?;
            app.note_deleted(
                rows(&before.sites).filter(|it| it.site.own && it.site.signals.is_some()),
            );
            note("the costs of this site are cleared");
            Ok(())
        }
    }
}

async fn set(app: &App, args: CostsSetArgs) -> Outcome<()> {
    let CostsSetArgs { price: mut prices, energy, pue, carbon, water, expires_after } = args;
    let is_empty = prices.is_empty()
        && energy.is_none()
        && pue.is_none()
        && carbon.is_none()
        && water.is_none();
    if is_empty {
        let failure = Failure::new(FaultCode::InvalidArgument, "no cost was given");
        return Err(failure.with_hint("give --price, --energy, --pue, --carbon or --water"));
    }
    let mut client = app.client()?;
    if expires_after.is_some() {
        client.require_version(ClusterVersion::TENANTS, "a figure that expires").await?;
    }
    if prices.iter().any(|price| price.class.is_some()) {
        let existing = SiteClasses::read(&mut client, ClassScope::OwnSite).await?;
        for class in prices.iter_mut().filter_map(|price| price.class.as_mut()) {
            *class = existing.resolve_or_warn(class, "its price applies to nothing");
        }
    }
    let request = SetCostsRequest {
        prices,
        energy,
        pue,
        carbon,
        water,
        clear: false,
        expires_after: expires_after.unwrap_or_default(),
    };
    client.call(rpc::SignalsSet, &request).await?;
    client.close().await;
    note("peers receive the change with the next report; see `federation site costs ls`");
    Ok(())
}

fn rows(sites: &[SiteView]) -> impl Iterator<Item = CostsRow<'_>> {
    let stale_after = own_weights(sites).stale_after;
    sites.iter().map(move |site| CostsRow { site, stale_after })
}

#[derive(Debug, Subcommand)]
pub(crate) enum CostsCommand {
    /// List the costs of each site, and their age; placement replaces `expired` ones with the median of the other sites
    Ls(FormatArgs),
    /// Set the costs of this site; omitted costs are unchanged
    Set(CostsSetArgs),
    /// Clear the costs of this site
    Clear,
}

#[derive(Debug, Args)]
pub(crate) struct CostsSetArgs {
    /// Euros per GPU-hour without energy, for one class (`h200=3.10`) or for all other classes
    /// (`2.35`)
    #[arg(long, value_parser = parse_price, value_name = "[CLASS=]EUROS")]
    pub(crate) price: Vec<SetPriceRequest>,
    /// Euros per kilowatt-hour
    #[arg(long, value_parser = parse_euros, value_name = "EUROS")]
    pub(crate) energy: Option<MicroEuro>,
    /// Power usage effectiveness: the facility's total power divided by that of its computers, such
    /// as `1.15`
    #[arg(long, value_parser = parse_thousandths, value_name = "FACTOR")]
    pub(crate) pue: Option<u64>,
    /// Grams of carbon dioxide per kilowatt-hour
    #[arg(long, value_name = "GRAMS")]
    pub(crate) carbon: Option<u64>,
    /// Litres of water per kilowatt-hour, such as `1.8`
    #[arg(long, value_parser = parse_thousandths, value_name = "LITRES")]
    pub(crate) water: Option<u64>,
    /// After this time, placement uses the median of the other sites instead; for a program that updates the figures [default: never]
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) expires_after: Option<Millis>,
}

pub(crate) fn parse_price(text: &str) -> Result<SetPriceRequest, String> {
    let (class, price) = match text.split_once('=') {
        Some((class, price)) => {
            (Some(class.parse::<GpuClass>().map_err(|error| error.to_string())?), price)
        }
        None => (None, text),
    };
    Ok(SetPriceRequest { class, price: parse_euros(price)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_price_may_be_of_one_class() {
        let price = parse_price("h200=3.10").unwrap();
        assert_eq!(price.class, Some("h200".parse().unwrap()));
        assert_eq!(price.price, MicroEuro(3_100_000));
        assert_eq!(parse_price("0.5").unwrap().class, None);
        assert!(parse_price("=1").is_err() && parse_price("h200=").is_err());
    }
}

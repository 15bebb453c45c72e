//! `federation site costs`: the prices, energy, carbon and water of each site.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::GpuClass;
use specs::signals::{CostFigure, Price, SiteCosts};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, SetCostsRequest, SetPriceRequest, SiteView};
use specs::wire::method::Method;

use super::decimal::{decimal, parse_euros, parse_thousandths};
use super::requests::{all, change};
use super::weights::own_weights;
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::gpu::classes::{ClassScope, SiteClasses};
use crate::options::{FormatArgs, parse_span};
use crate::output::{self, Item, Listed, note};

pub(crate) async fn run(app: &App, command: CostsCommand) -> Outcome<()> {
    match command {
        CostsCommand::Ls(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let rows: Vec<CostsRow<'_>> = rows(&views.sites).collect();
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        CostsCommand::Set(args) => set(app, args).await,
        CostsCommand::Clear => {
            let (before, _) = all(app, Method::SiteList).await?;
            let nothing = SetCostsRequest { clear: true, ..SetCostsRequest::default() };
            change(app, Method::SignalsSet, &nothing).await?;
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
        client.require_version(ClusterVersion::TENANTS, "figures that expire").await?;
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
    let Empty {} = client.change(Method::SignalsSet, &request).await?;
    client.close().await;
    note("peers receive the change with the next report; see `federation site costs ls`");
    Ok(())
}

struct CostsRow<'a> {
    site: &'a SiteView,
    /// This site's limit for the age of measurements.
    stale_after: Millis,
}

fn rows(sites: &[SiteView]) -> impl Iterator<Item = CostsRow<'_>> {
    let stale_after = own_weights(sites).stale_after;
    sites.iter().map(move |site| CostsRow { site, stale_after })
}

impl CostsRow<'_> {
    fn prices(&self) -> Vec<String> {
        let prices = self.site.signals.iter().flat_map(|signals| &signals.prices);
        prices.map(price_text).collect()
    }

    fn signal(&self, of: fn(&SiteCosts) -> Option<CostFigure>) -> Option<CostFigure> {
        self.site.signals.as_ref().and_then(of)
    }

    /// The age of the oldest of the figures that can become outdated.
    fn oldest(&self) -> Option<Millis> {
        let measured: [fn(&SiteCosts) -> Option<CostFigure>; 3] =
            [|it| it.energy, |it| it.carbon, |it| it.water];
        measured.into_iter().filter_map(|of| self.signal(of)).map(|signal| signal.age).max()
    }
}

impl Listed for CostsRow<'_> {
    const KIND: &'static str = "Signals";
    const HEADERS: &'static [&'static str] =
        &["SITE", "€/GPU-H", "€/KWH", "PUE", "G CO2/KWH", "L WATER/KWH", "OLDEST"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let prices = self.prices();
        vec![
            Item::of(&self.site.site),
            Item::maybe((!prices.is_empty()).then(|| prices.join(", "))),
            figure_item(self.signal(|it| it.energy), 6, self.stale_after),
            figure_item(self.signal(|it| it.pue), 3, Millis::ZERO),
            figure_item(self.signal(|it| it.carbon), 0, self.stale_after),
            figure_item(self.signal(|it| it.water), 3, self.stale_after),
            Item::maybe(self.oldest().map(output::span)),
        ]
    }

    fn name(&self) -> String {
        self.site.site.to_string()
    }

    fn json(&self) -> Value {
        let prices = self.site.signals.iter().flat_map(|signals| &signals.prices);
        json!({
            "site": self.site.site.as_str(),
            "own": self.site.own,
            "revision": self.site.signals.as_ref().map(|it| it.revision.0),
            "prices": prices.map(price_json).collect::<Vec<_>>(),
            "energy_micro_euro": self.signal(|it| it.energy).map(|it| figure_json(it, self.stale_after)),
            "pue_permille": self.signal(|it| it.pue).map(|it| figure_json(it, Millis::ZERO)),
            "carbon_grams": self.signal(|it| it.carbon).map(|it| figure_json(it, self.stale_after)),
            "water_millilitres": self.signal(|it| it.water).map(|it| figure_json(it, self.stale_after)),
        })
    }
}

fn price_text(price: &Price) -> String {
    let euros = figure_text(price.signal, 6, Millis::ZERO);
    match &price.class {
        Some(class) => format!("{class} {euros}"),
        None => euros,
    }
}

fn price_json(price: &Price) -> Value {
    json!({
        "class": price.class.as_ref().map(ToString::to_string),
        "micro_euro": price.signal.value,
        "age_ms": price.signal.age.0,
        "expired": price.signal.is_expired(Millis::ZERO),
    })
}

fn figure_text(figure: CostFigure, places: usize, stale_after: Millis) -> String {
    let mark = if figure.is_expired(stale_after) { " (expired)" } else { "" };
    format!("{}{mark}", decimal(figure.value, places))
}

fn figure_item(figure: Option<CostFigure>, places: usize, stale_after: Millis) -> Item {
    Item::maybe(figure.map(|figure| figure_text(figure, places, stale_after)))
}

fn figure_json(figure: CostFigure, stale_after: Millis) -> Value {
    json!({ "value": figure.value, "age_ms": figure.age.0, "expired": figure.is_expired(stale_after) })
}

#[derive(Debug, Subcommand)]
pub(crate) enum CostsCommand {
    /// List the costs of each site, and their age; placement replaces `expired` ones with the median of the other sites
    #[command(visible_alias = "list")]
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

fn parse_price(text: &str) -> Result<SetPriceRequest, String> {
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

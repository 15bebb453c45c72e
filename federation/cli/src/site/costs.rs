//! `federation site costs`: the prices, energy, carbon and water of each site.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::GpuClass;
use specs::signals::{CostFigure, Price, SiteCosts};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::wire::client::{Empty, SetCostsRequest, SetPriceRequest, SiteView};
use specs::wire::method::Method;

use super::decimal::{decimal, parse_euros, parse_thousandths};
use super::requests::{all, change};
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::gpu::classes::{ClassScope, SiteClasses};
use crate::options::FormatArgs;
use crate::output::{self, Item, Listed, note};

pub(crate) async fn run(app: &App, command: CostsCommand) -> Outcome<()> {
    match command {
        CostsCommand::Ls(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let rows: Vec<CostsRow<'_>> = views.sites.iter().map(CostsRow).collect();
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        CostsCommand::Set(args) => set(app, args).await,
        CostsCommand::Clear => {
            let nothing = SetCostsRequest {
                prices: Vec::new(),
                energy: None,
                pue: None,
                carbon: None,
                water: None,
                clear: true,
            };
            change(app, Method::SignalsSet, &nothing).await?;
            note("nothing is known any more of what this site costs");
            Ok(())
        }
    }
}

async fn set(app: &App, args: CostsSetArgs) -> Outcome<()> {
    let CostsSetArgs { price: mut prices, energy, pue, carbon, water } = args;
    let is_empty = prices.is_empty()
        && energy.is_none()
        && pue.is_none()
        && carbon.is_none()
        && water.is_none();
    if is_empty {
        let failure = Failure::new(FaultCode::InvalidArgument, "nothing is said");
        return Err(failure.with_hint("give --price, --energy, --pue, --carbon or --water"));
    }
    let mut client = app.client()?;
    if prices.iter().any(|price| price.class.is_some()) {
        let existing = SiteClasses::read(&mut client, ClassScope::OwnSite).await?;
        for class in prices.iter_mut().filter_map(|price| price.class.as_mut()) {
            *class = existing.resolve_or_warn(class, "its price applies to nothing");
        }
    }
    let request = SetCostsRequest { prices, energy, pue, carbon, water, clear: false };
    let Empty {} = client.change(Method::SignalsSet, &request).await?;
    client.close().await;
    note("peers are told with the next report; see `federation site costs ls`");
    Ok(())
}

struct CostsRow<'a>(&'a SiteView);

impl CostsRow<'_> {
    fn prices(&self) -> Vec<String> {
        let prices = self.0.signals.iter().flat_map(|signals| &signals.prices);
        prices.map(price_text).collect()
    }

    fn signal(&self, of: fn(&SiteCosts) -> Option<CostFigure>) -> Option<CostFigure> {
        self.0.signals.as_ref().and_then(of)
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
            Item::of(&self.0.site),
            Item::maybe((!prices.is_empty()).then(|| prices.join(", "))),
            figure_item(self.signal(|it| it.energy), 6),
            figure_item(self.signal(|it| it.pue), 3),
            figure_item(self.signal(|it| it.carbon), 0),
            figure_item(self.signal(|it| it.water), 3),
            Item::maybe(self.oldest().map(output::span)),
        ]
    }

    fn name(&self) -> String {
        self.0.site.to_string()
    }

    fn json(&self) -> Value {
        let prices = self.0.signals.iter().flat_map(|signals| &signals.prices);
        json!({
            "site": self.0.site.as_str(),
            "own": self.0.own,
            "revision": self.0.signals.as_ref().map(|it| it.revision.0),
            "prices": prices.map(price_json).collect::<Vec<_>>(),
            "energy_micro_euro": self.signal(|it| it.energy).map(figure_json),
            "pue_permille": self.signal(|it| it.pue).map(figure_json),
            "carbon_grams": self.signal(|it| it.carbon).map(figure_json),
            "water_millilitres": self.signal(|it| it.water).map(figure_json),
        })
    }
}

fn price_text(price: &Price) -> String {
    let euros = decimal(price.signal.value, 6);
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
    })
}

fn figure_item(figure: Option<CostFigure>, places: usize) -> Item {
    Item::maybe(figure.map(|figure| decimal(figure.value, places)))
}

fn figure_json(figure: CostFigure) -> Value {
    json!({ "value": figure.value, "age_ms": figure.age.0 })
}

#[derive(Debug, Subcommand)]
pub(crate) enum CostsCommand {
    /// List the costs of each site, as far as they are known, and their age
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
    /// Set the costs of this site; a cost that is not given stays as it is, and grows older
    Set(CostsSetArgs),
    /// Forget the costs of this site
    Clear,
}

#[derive(Debug, Args)]
pub(crate) struct CostsSetArgs {
    /// Euros for a GPU-hour without its energy, of a class or of all others: `2.35`, `h200=3.10`
    #[arg(long, value_parser = parse_price, value_name = "[CLASS=]EUROS")]
    pub(crate) price: Vec<SetPriceRequest>,
    /// Euros for a kilowatt-hour
    #[arg(long, value_parser = parse_euros, value_name = "EUROS")]
    pub(crate) energy: Option<MicroEuro>,
    /// What the building draws for each watt of its computers: `1.15`
    #[arg(long, value_parser = parse_thousandths, value_name = "FACTOR")]
    pub(crate) pue: Option<u64>,
    /// Grams of carbon dioxide for a kilowatt-hour
    #[arg(long, value_name = "GRAMS")]
    pub(crate) carbon: Option<u64>,
    /// Litres of water for a kilowatt-hour: `1.8`
    #[arg(long, value_parser = parse_thousandths, value_name = "LITRES")]
    pub(crate) water: Option<u64>,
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

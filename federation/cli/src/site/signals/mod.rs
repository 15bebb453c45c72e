//! `federation site costs|weights|data|link`: the inputs for choosing between sites.

pub(crate) mod args;

use serde_json::{Value, json};
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::signals::{CostFigure, DataSet, LINK_MBIT_DEFAULT, Price, SiteCosts, Weights};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::wire::client::{
    DataView, Empty, RemoveDataSetRequest, SetCostsRequest, SetDataSetRequest, SetLinkRequest,
    SetWeightsRequest, SiteView,
};
use specs::wire::method::Method;

use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::gpu::classes::{ClassScope, SiteClasses};
use crate::output::{self, Item, Listed, joined, note, texts};
use crate::site::all;
use args::{
    CostsCommand, CostsSetArgs, DataAddArgs, DataCommand, LinkCommand, WeightsCommand,
    WeightsSetArgs,
};

/// `federation site costs …`.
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

async fn change(app: &App, method: Method, request: &impl Message) -> Outcome<()> {
    let mut client = app.client()?;
    let Empty {} = client.change(method, request).await?;
    client.close().await;
    Ok(())
}

/// `federation site weights …`.
pub(crate) async fn weights(app: &App, command: WeightsCommand) -> Outcome<()> {
    match command {
        WeightsCommand::Show(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let row = WeightsRow(own_weights(&views.sites));
            app.output(format).as_of(stale).one(&row, Some(views.revision), || row.details())
        }
        WeightsCommand::Set(args) => {
            let (views, _) = all(app, Method::SiteList).await?;
            let weights = changed(own_weights(&views.sites), *args)?;
            change(app, Method::WeightsSet, &SetWeightsRequest { weights }).await
        }
        WeightsCommand::Reset => {
            change(app, Method::WeightsSet, &SetWeightsRequest { weights: Weights::default() })
                .await
        }
    }
}

fn own_weights(sites: &[SiteView]) -> Weights {
    sites.iter().find_map(|site| site.weights.clone()).unwrap_or_default()
}

fn changed(before: Weights, args: WeightsSetArgs) -> Outcome<Weights> {
    Ok(Weights {
        wait: args.wait.unwrap_or(before.wait),
        price_permille: factor_or(args.price, before.price_permille)?,
        energy_permille: factor_or(args.energy, before.energy_permille)?,
        carbon: args.carbon.unwrap_or(before.carbon),
        water: args.water.unwrap_or(before.water),
        gpu_watts: args.gpu_watts.unwrap_or(before.gpu_watts),
        stale_after: args.stale_after.unwrap_or(before.stale_after),
        unknown_wait: args.unknown_wait.unwrap_or(before.unknown_wait),
        work_rate_micro: factor_or(args.work_rate, before.work_rate_micro)?,
        patience_max: args.patience_max.unwrap_or(before.patience_max),
    })
}

/// The factor from the command line, or `before` if none was set.
fn factor_or(value: Option<u64>, before: u32) -> Outcome<u32> {
    let Some(value) = value else { return Ok(before) };
    u32::try_from(value).map_err(|_| Failure::usage("the factor is far too large"))
}

/// `federation site data …`.
pub(crate) async fn data(app: &App, command: DataCommand) -> Outcome<()> {
    match command {
        DataCommand::Ls(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let mut rows = Vec::new();
            for site in &views.sites {
                rows.extend(site.data.iter().map(|data| DataRow { site, data }));
            }
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        DataCommand::Add(args) => {
            let DataAddArgs { name, size, countries, sites, absent } = args;
            let set = DataSet { bytes: size.unwrap_or(0), held: !absent, countries, sites };
            change(app, Method::DataSetSet, &SetDataSetRequest { name, set }).await
        }
        DataCommand::Rm { name } => {
            change(app, Method::DataSetRemove, &RemoveDataSetRequest { name }).await
        }
    }
}

/// `federation site link …`.
pub(crate) async fn link(app: &App, command: LinkCommand) -> Outcome<()> {
    match command {
        LinkCommand::Ls(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let peers = views.sites.iter().filter(|site| !site.own);
            let rows: Vec<LinkRow<'_>> = peers.map(LinkRow).collect();
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        LinkCommand::Set { peer, speed } => {
            change(app, Method::LinkSet, &SetLinkRequest { peer, link: Some(speed) }).await
        }
        LinkCommand::Rm { peer } => {
            change(app, Method::LinkSet, &SetLinkRequest { peer, link: None }).await
        }
    }
}

/// Formats a fixed-point number with `places` decimal places, without trailing zeros.
fn decimal(value: u64, places: usize) -> String {
    let digits = format!("{value:0>width$}", width = places + 1);
    let (whole, part) = digits.split_at(digits.len() - places);
    let part = part.trim_end_matches('0');
    if part.is_empty() { whole.to_owned() } else { format!("{whole}.{part}") }
}

fn euros(sum: MicroEuro) -> String {
    decimal(sum.0, 6)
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

struct WeightsRow(Weights);

impl WeightsRow {
    fn details(&self) -> Vec<(&'static str, String)> {
        let weights = &self.0;
        let stale_after = match weights.stale_after {
            Millis::ZERO => "never".to_owned(),
            span => output::span(span),
        };
        let rate = match weights.work_rate_micro {
            0 => "off".to_owned(),
            rate => decimal(rate.into(), 6),
        };
        vec![
            ("An hour sooner", format!("{} €", euros(weights.wait))),
            ("Price", format!("× {}", decimal(weights.price_permille.into(), 3))),
            ("Energy", format!("× {}", decimal(weights.energy_permille.into(), 3))),
            ("Carbon", format!("{} €/kg", euros(weights.carbon))),
            ("Water", format!("{} €/l", euros(weights.water))),
            ("A GPU draws", format!("{} W", weights.gpu_watts)),
            ("Stale after", stale_after),
            ("Unknown wait", output::span(weights.unknown_wait)),
            ("Work rate", rate),
            ("Longest wait at home", output::span(weights.patience_max)),
        ]
    }
}

impl Listed for WeightsRow {
    const KIND: &'static str = "Weights";
    const HEADERS: &'static [&'static str] = &["WAIT", "PRICE", "ENERGY", "CARBON", "WATER"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let weights = &self.0;
        vec![
            Item::of(euros(weights.wait)),
            Item::of(decimal(weights.price_permille.into(), 3)),
            Item::of(decimal(weights.energy_permille.into(), 3)),
            Item::of(euros(weights.carbon)),
            Item::of(euros(weights.water)),
        ]
    }

    fn name(&self) -> String {
        "weights".to_owned()
    }

    fn json(&self) -> Value {
        let weights = &self.0;
        json!({
            "wait_micro_euro": weights.wait.0,
            "price_permille": weights.price_permille,
            "energy_permille": weights.energy_permille,
            "carbon_micro_euro_per_kg": weights.carbon.0,
            "water_micro_euro_per_litre": weights.water.0,
            "gpu_watts": weights.gpu_watts,
            "stale_after_ms": weights.stale_after.0,
            "unknown_wait_ms": weights.unknown_wait.0,
            "work_rate_micro": weights.work_rate_micro,
            "patience_max_ms": weights.patience_max.0,
        })
    }
}

struct DataRow<'a> {
    site: &'a SiteView,
    data: &'a DataView,
}

impl Listed for DataRow<'_> {
    const KIND: &'static str = "Data";
    const HEADERS: &'static [&'static str] =
        &["DATA", "SITE", "HELD", "BYTES", "COUNTRIES", "SITES ONLY"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let set = self.data.set.as_ref();
        vec![
            Item::of(&self.data.name),
            Item::of(&self.site.site),
            Item::of(if set.is_none_or(|set| set.held) { "yes" } else { "no" }),
            Item::maybe(set.map(|set| set.bytes).filter(|bytes| *bytes > 0)),
            Item::maybe(set.map(|set| joined(&set.countries)).filter(|text| !text.is_empty())),
            Item::maybe(set.map(|set| joined(&set.sites)).filter(|text| !text.is_empty())),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.site.site, self.data.name)
    }

    fn json(&self) -> Value {
        let set = self.data.set.as_ref();
        json!({
            "data": self.data.name.as_str(),
            "site": self.site.site.as_str(),
            "held": set.is_none_or(|set| set.held),
            "bytes": set.map(|set| set.bytes).filter(|bytes| *bytes > 0),
            "countries": set.map(|set| texts(&set.countries)),
            "sites": set.map(|set| texts(&set.sites)),
        })
    }
}

struct LinkRow<'a>(&'a SiteView);

impl Listed for LinkRow<'_> {
    const KIND: &'static str = "Link";
    const HEADERS: &'static [&'static str] = &["PEER", "MBIT/S", "SAID"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let speed = self.0.link.as_ref().map(|link| link.mbit_per_second);
        vec![
            Item::of(&self.0.site),
            Item::of(speed.unwrap_or(LINK_MBIT_DEFAULT)),
            Item::of(if speed.is_some() { "yes" } else { "no" }),
        ]
    }

    fn name(&self) -> String {
        self.0.site.to_string()
    }

    fn json(&self) -> Value {
        let speed = self.0.link.as_ref().map(|link| link.mbit_per_second);
        json!({
            "peer": self.0.site.as_str(),
            "mbit_per_second": speed.unwrap_or(LINK_MBIT_DEFAULT),
            "said": speed.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_printed_without_trailing_zeros() {
        let cases = [(2_350_000, 6, "2.35"), (1_000, 3, "1"), (5, 3, "0.005"), (213, 0, "213")];
        for (value, places, text) in cases {
            assert_eq!(decimal(value, places), text);
        }
        assert_eq!(decimal(0, 6), "0");
    }
}

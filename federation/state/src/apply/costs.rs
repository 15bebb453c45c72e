//! An operator's figures for the site: prices, data sets, link speeds, and the weights for the
//! costs of other sites. Only data residency is relevant to safety.

use alloc::string::String;
use alloc::sync::Arc;

use specs::fault::{Fault, FaultCode};
use specs::signals::{
    CARBON_MAX, CostFigure, DATA_BYTES_MAX, DATA_RULES_MAX, DATA_SETS_MAX, LINK_MBIT_MAX,
    PRICE_MAX, PRICES_MAX, PUE_MAX, PUE_MIN, Price, SiteCosts, WATER_MAX, Weights,
};
use specs::unit::{MicroEuro, Millis};
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{RemoveDataSet, Reply, SetCosts, SetDataSet, SetLink, SetWeights};
use crate::state::State;

pub(crate) const SINCE: ClusterVersion = ClusterVersion::SITES;
const TOO_EARLY: Reply = Reply::NoOp("the site's version knows nothing of what sites cost");
/// Largest weight of anything in money: a million euros.
const WEIGHT_MAX: MicroEuro = MicroEuro(1_000_000_000_000);
/// Largest weight in thousandths.
const PERMILLE_MAX: u32 = 1_000_000;
/// Maximum power draw of a GPU and its share of a node.
const WATTS_MAX: u32 = 100_000;

fn refuse(message: String) -> Reply {
    Reply::Refused(Fault::new(FaultCode::InvalidArgument, message))
}

/// The refusal of a value that is out of range.
fn outside(what: &str, value: u64, min: u64, max: u64) -> Option<Reply> {
    if (min..=max).contains(&value) {
        return None;
    }
    Some(refuse(alloc::format!("{what} of {value} is not between {min} and {max}")))
}

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetCosts) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let request = &command.request;
    let prices = request.prices.iter().map(|price| ("a price", price.price.0, 0, PRICE_MAX.0));
    let energy = request.energy.map(|price| ("a price of energy", price.0, 0, PRICE_MAX.0));
    let others = [
        ("a power usage effectiveness", request.pue, PUE_MIN, PUE_MAX),
        ("a carbon intensity", request.carbon, 0, CARBON_MAX),
        ("a water intensity", request.water, 0, WATER_MAX),
    ];
    let others =
        others.into_iter().filter_map(|(what, value, min, max)| Some((what, value?, min, max)));
    let mut values = prices.chain(energy).chain(others);
    if let Some(refusal) = values.find_map(|(what, value, min, max)| outside(what, value, min, max))
    {
        return refusal;
    }
    let mut signals = match &state.signals {
        Some(before) if !request.clear => (**before).clone(),
        Some(_) | None => SiteCosts::default(),
    };
    for new in &request.prices {
        signals.prices.retain(|price| price.class != new.class);
        signals
            .prices
            .push(Price { class: new.class.clone(), signal: figure(new.price.0, command) });
    }
    signals.prices.sort_by(|one, other| one.class.cmp(&other.class));
    if signals.prices.len() > PRICES_MAX {
        return refuse(alloc::format!("a site has at most {PRICES_MAX} prices"));
    }
    signals.energy = request.energy.map(|price| figure(price.0, command)).or(signals.energy);
    signals.pue = request.pue.map(|value| figure(value, command)).or(signals.pue);
    signals.carbon = request.carbon.map(|value| figure(value, command)).or(signals.carbon);
    signals.water = request.water.map(|value| figure(value, command)).or(signals.water);
    if request.clear || !request.prices.is_empty() {
        super::metering::startup::bill_all(state, fx);
    }
    signals.revision = state.revision;
    let is_empty = signals == SiteCosts { revision: state.revision, ..SiteCosts::default() };
    state.agreed.signals = (!is_empty).then(|| Arc::new(signals));
    super::metering::tariffs::record_own(state, command.at);
    sync_peers(state, fx);
    Reply::Done
}

fn figure(value: u64, command: &SetCosts) -> CostFigure {
    let expires_after = command.request.expires_after;
    CostFigure { value, set_at: command.at, age: Millis::ZERO, expires_after }
}

pub(super) fn sync_peers(state: &State, fx: &mut Effects) {
    for peer in state.peers.keys() {
        fx.insert(Effect::SyncPeer(peer.clone()));
    }
    fx.insert(Effect::Plan);
}

pub(crate) fn set_weights(state: &mut State, fx: &mut Effects, command: &SetWeights) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let Weights { wait, carbon, water, price_permille, energy_permille, gpu_watts, .. } =
        command.weights;
    let bounds = [
        ("a weight", wait.0, WEIGHT_MAX.0),
        ("a weight", carbon.0, WEIGHT_MAX.0),
        ("a weight", water.0, WEIGHT_MAX.0),
        ("a weight", price_permille.into(), PERMILLE_MAX.into()),
        ("a weight", energy_permille.into(), PERMILLE_MAX.into()),
        ("a power in watts", gpu_watts.into(), WATTS_MAX.into()),
    ];
    let refusal = bounds.into_iter().find_map(|(what, value, max)| outside(what, value, 0, max));
    if let Some(refusal) = refusal {
        return refusal;
    }
    if let Some(at) = command.at {
        super::metering::tariffs::change_own_watts(state, gpu_watts, at);
    }
    let is_usual = command.weights == Weights::default_at(state.version);
    state.agreed.weights = (!is_usual).then(|| Arc::new(command.weights.clone()));
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(crate) fn set_data(state: &mut State, fx: &mut Effects, command: &SetDataSet) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    if let Some(refusal) = outside("a size in bytes", command.set.bytes, 0, DATA_BYTES_MAX) {
        return refusal;
    }
    if command.set.countries.len() > DATA_RULES_MAX || command.set.sites.len() > DATA_RULES_MAX {
        return refuse(alloc::format!(
            "a data set is bound to at most {DATA_RULES_MAX} countries and as many sites"
        ));
    }
    if state.data_sets.len() >= DATA_SETS_MAX && !state.data_sets.contains(&command.name) {
        return refuse(alloc::format!("a site knows of at most {DATA_SETS_MAX} data sets"));
    }
    state.agreed.data_sets.insert(command.name.clone(), command.set.clone());
    sync_peers(state, fx);
    Reply::Done
}

pub(crate) fn remove_data(state: &mut State, fx: &mut Effects, command: &RemoveDataSet) -> Reply {
    if !state.agreed.data_sets.remove(&command.name) {
        return Reply::NoOp("the data set is not known");
    }
    sync_peers(state, fx);
    Reply::Done
}

pub(crate) fn set_link(state: &mut State, fx: &mut Effects, command: &SetLink) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    if !state.peers.contains(&command.peer) {
        let message = alloc::format!("site {} is not joined", command.peer);
        return Reply::Refused(Fault::new(FaultCode::NotFound, message));
    }
    match &command.link {
        Some(link) => {
            let speed = link.mbit_per_second;
            let what = "a speed in megabits a second";
            if let Some(refusal) = outside(what, speed.into(), 1, LINK_MBIT_MAX.into()) {
                return refusal;
            }
            state.agreed.links.insert(command.peer.clone(), link.clone());
        }
        None => {
            state.agreed.links.remove(&command.peer);
        }
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use specs::codec::Message;
    use specs::signals::{DataSet, Link};
    use specs::wire::client::{SetCostsRequest, SetPriceRequest};

    use specs::unit::Timestamp;

    use super::*;
    use crate::apply::apply;
    use crate::command::{Command, SetVersion};

    fn site() -> State {
        let mut state = State::default();
        for version in (2..=SINCE.0).map(ClusterVersion) {
            apply(&mut state, &Command::SetVersion(SetVersion { version }));
        }
        state
    }

    fn request() -> SetCostsRequest {
        SetCostsRequest {
            prices: vec![],
            energy: None,
            pue: None,
            carbon: None,
            water: None,
            clear: false,
            expires_after: Millis::ZERO,
        }
    }

    fn submit(state: &mut State, request: SetCostsRequest, at: u64) -> Reply {
        apply(state, &Command::SetCosts(SetCosts { request, at: Timestamp(at) })).0
    }

    #[test]
    fn costs_are_ignored_below_their_version() {
        let mut state = State::default();
        assert!(matches!(submit(&mut state, request(), 1), Reply::NoOp(_)));
        let set = SetWeights { weights: Weights::default(), at: None };
        assert!(matches!(apply(&mut state, &Command::SetWeights(set)).0, Reply::NoOp(_)));
        assert_eq!(state.signals, None);
    }

    #[test]
    fn omitted_costs_retain_their_value_and_age() {
        let mut state = site();
        let price = |class: Option<&str>, price| SetPriceRequest {
            class: class.map(|name| name.parse().unwrap()),
            price: MicroEuro(price),
        };
        let first = SetCostsRequest {
            prices: vec![price(Some("h200"), 3), price(None, 2)],
            carbon: Some(213),
            ..request()
        };
        assert_eq!(submit(&mut state, first, 1_000), Reply::Done);
        submit(
            &mut state,
            SetCostsRequest { prices: vec![price(None, 5)], pue: Some(1_100), ..request() },
            9,
        );
        let kept = state.signals.clone().unwrap();
        let prices: Vec<u64> = kept.prices.iter().map(|price| price.signal.value).collect();
        assert_eq!(prices, [5, 3], "that for all classes stands first");
        assert_eq!(kept.carbon.map(|it| (it.value, it.set_at)), Some((213, Timestamp(1_000))));
        assert_eq!(kept.pue.map(|it| it.set_at), Some(Timestamp(9)));
        assert_eq!(kept.revision, state.revision);
        submit(&mut state, SetCostsRequest { clear: true, ..request() }, 10);
        assert_eq!(state.signals, None);
    }

    #[test]
    fn invalid_commands_are_refused_and_change_nothing() {
        let mut state = site();
        for wrong in [
            SetCostsRequest { pue: Some(999), ..request() },
            SetCostsRequest { carbon: Some(CARBON_MAX + 1), ..request() },
            SetCostsRequest { water: Some(WATER_MAX + 1), ..request() },
            SetCostsRequest { energy: Some(MicroEuro(PRICE_MAX.0 + 1)), ..request() },
        ] {
            assert!(matches!(submit(&mut state, wrong, 1), Reply::Refused(_)));
        }
        let link = Some(Link { mbit_per_second: 10 });
        let link = SetLink { peer: "giga".parse().unwrap(), link };
        assert!(matches!(apply(&mut state, &Command::SetLink(link)).0, Reply::Refused(_)));
        assert_eq!((&state.signals, state.links.len()), (&None, 0));
    }

    #[test]
    fn the_number_of_data_sets_is_limited() {
        let mut state = site();
        let set = DataSet { bytes: 1, held: true, countries: vec![], sites: vec![], account: None };
        let command = |nth: usize| {
            let name = alloc::format!("set-{nth}").parse().unwrap();
            Command::SetDataSet(SetDataSet { name, set: set.clone() })
        };
        for nth in 0..DATA_SETS_MAX {
            assert_eq!(apply(&mut state, &command(nth)).0, Reply::Done);
        }
        assert!(matches!(apply(&mut state, &command(DATA_SETS_MAX)).0, Reply::Refused(_)));
        assert_eq!(apply(&mut state, &command(0)).0, Reply::Done, "one that is known");
        let name: specs::id::DataName = "set-0".parse().unwrap();
        let remove = Command::RemoveDataSet(RemoveDataSet { name });
        assert_eq!(apply(&mut state, &remove).0, Reply::Done);
        assert!(matches!(apply(&mut state, &remove).0, Reply::NoOp(_)));
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }

    #[test]
    fn the_commands_keep_their_bytes() {
        let signals = SetCosts {
            request: SetCostsRequest { pue: Some(1_100), ..request() },
            at: Timestamp(7),
        };
        let name: specs::id::DataName = "a".parse().unwrap();
        let set = DataSet { bytes: 1, held: true, countries: vec![], sites: vec![], account: None };
        let peer: specs::id::SiteId = "giga".parse().unwrap();
        let weights = Weights { wait: MicroEuro(5), ..Weights::default_at(ClusterVersion::STORES) };
        let kept: [(Command, &[u8]); 5] = [
            (Command::SetCosts(signals), &[0x82, 0x05, 7, 0x0a, 3, 0x18, 0xcc, 0x08, 0x10, 7]),
            (Command::SetWeights(SetWeights { weights, at: None }), WEIGHTS),
            (
                Command::SetDataSet(SetDataSet { name: name.clone(), set }),
                &[0x92, 0x05, 9, 0x0a, 1, b'a', 0x12, 4, 0x08, 1, 0x10, 1],
            ),
            (Command::RemoveDataSet(RemoveDataSet { name }), &[0x9a, 0x05, 3, 0x0a, 1, b'a']),
            (
                Command::SetLink(SetLink { peer, link: Some(Link { mbit_per_second: 9 }) }),
                &[0xa2, 0x05, 10, 0x0a, 4, b'g', b'i', b'g', b'a', 0x12, 2, 0x08, 9],
            ),
        ];
        for (command, bytes) in kept {
            assert_eq!(command.encode(), bytes, "{command:?}");
            assert_eq!(Command::decode(bytes), Ok(command));
        }
    }

    const WEIGHTS: &[u8] = &[
        0x8a, 0x05, 34, 0x0a, 32, 0x08, 5, 0x10, 0xe8, 0x07, 0x18, 0xe8, 0x07, 0x20, 0x80, 0xf1,
        0x04, 0x28, 0xd0, 0x0f, 0x30, 0xe8, 0x07, 0x38, 0x80, 0xba, 0xb7, 0x03, 0x40, 0xc0, 0xcf,
        0x24, 0x50, 0x80, 0xb8, 0x99, 0x29,
    ];
}

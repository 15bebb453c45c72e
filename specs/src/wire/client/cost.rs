//! Requests that set costs, weights, data sets and link bandwidths.

use alloc::vec::Vec;

use crate::id::{DataName, GpuClass, SiteId};
use crate::signals::{DataSet, Link, Weights};
use crate::unit::{MicroEuro, Millis};

crate::message! {
    /// Sets the costs of running at this site. Absent figures are unchanged.
    #[derive(Default)]
    pub struct SetCostsRequest {
        1 => prices: Vec<SetPriceRequest>,
        /// The price of a kilowatt-hour.
        2 => energy: Option<MicroEuro>,
        /// In thousandths.
        3 => pue: Option<u64>,
        /// Grams for a kilowatt-hour.
        4 => carbon: Option<u64>,
        /// Millilitres for a kilowatt-hour.
        5 => water: Option<u64>,
        /// Clears all figures before the others are set.
        6 => clear: bool,
        /// When the figures of this request expire; zero for never.
        7 => expires_after: Millis,
    }

    /// The price of a GPU-hour.
    pub struct SetPriceRequest {
        /// None for every class without a price of its own.
        1 => class: Option<GpuClass>,
        2 => price: MicroEuro,
    }

    /// Sets how this site weighs the costs of sites.
    pub struct SetWeightsRequest {
        1 => weights: Weights,
    }

    /// Creates or updates a data set.
    pub struct SetDataSetRequest {
        1 => name: DataName,
        2 => set: DataSet,
        /// Without this and without an owner in `set`, a known data set keeps its owner. A new one
        /// belongs to the account with which its name begins.
        3 => is_public: bool,
    }

    /// Removes a data set and its residency rules.
    pub struct RemoveDataSetRequest {
        1 => name: DataName,
    }

    /// Sets the bandwidth of the link to a peer.
    pub struct SetLinkRequest {
        1 => peer: SiteId,
        /// None if the bandwidth is unknown.
        2 => link: Option<Link>,
    }

    pub struct DataView {
        1 => name: DataName,
        /// This site's record of it; absent for a peer's.
        2 => set: Option<DataSet>,
    }
}

//! Short reports: a report and its orders, each as the difference from the last one that was
//! exchanged. Agents use them with their leader, and hosts with homes.
//!
//! Each side stores a pair only when it is complete: the leader when it responds, and the sender when
//! it has the response. After a lost response or a change of the leader their digests differ, and
//! the next exchange carries everything.

use alloc::vec::Vec;

use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::job::files::Digest;
use specs::wire::method::RESPONSE_MAX;

use crate::delta::{Delta, DeltaError, DigestedMessage};

specs::message! {
    pub struct ShortRequest {
        1 => report: Delta,
        /// The digest of the last orders that the sender has.
        2 => known_orders: Option<Digest>,
    }

    pub struct ShortResponse {
        /// None if the base of the report is unknown. The report has then had no effect.
        1 => orders: Option<Delta>,
    }

    /// A home appends this to its encoded orders, after the trailer of the revocation list. Their
    /// field numbers must differ.
    #[derive(Default)]
    pub struct ShortReportOffer {
        /// All controllers of the home serve `peer.short-report`.
        950 => is_offered: bool,
    }
}

/// The last complete exchange, as one side knows it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LastExchange {
    report: Option<DigestedMessage>,
    orders: Option<DigestedMessage>,
}

/// A report that a leader has rebuilt.
#[derive(Debug, Clone)]
pub struct ExpandedReport {
    pub report: DigestedMessage,
    /// The last orders, if the sender has them too.
    common_orders: Option<DigestedMessage>,
}

impl LastExchange {
    /// As the sender: the encoded request for a report.
    #[must_use]
    pub fn request(&self, report: &DigestedMessage) -> Vec<u8> {
        let known_orders = self.orders.as_ref().map(DigestedMessage::digest);
        ShortRequest { report: Delta::between(self.report.as_ref(), report), known_orders }.encode()
    }

    /// As the sender: the encoded orders in the response to [`LastExchange::request`].
    ///
    /// # Errors
    /// There are no orders. The next request then carries the whole report.
    pub fn handle_response(
        &mut self,
        report: &DigestedMessage,
        response: &[u8],
    ) -> Result<DigestedMessage, DeltaError> {
        let last = core::mem::take(self);
        let response = ShortResponse::decode(response).map_err(|_| DeltaError::Invalid)?;
        let orders = response.orders.ok_or(DeltaError::UnknownBase)?;
        let orders = orders.apply(last.orders.as_ref(), RESPONSE_MAX)?;
        *self = Self { report: Some(report.clone()), orders: Some(orders.clone()) };
        Ok(orders)
    }

    /// As the leader: the report in a request. None if its base is unknown; the response is then
    /// [`ShortResponse::unknown_base`].
    ///
    /// # Errors
    /// The request is invalid, or its report is longer than `bytes_max`.
    pub fn expand(
        &self,
        request: &[u8],
        bytes_max: usize,
    ) -> Result<Option<ExpandedReport>, Fault> {
        let request = ShortRequest::decode(request).map_err(|_| DeltaError::Invalid)?;
        let report = match request.report.apply(self.report.as_ref(), bytes_max) {
            Err(DeltaError::UnknownBase) => return Ok(None),
            rebuilt => rebuilt?,
        };
        let common_orders =
            self.orders.clone().filter(|orders| Some(orders.digest()) == request.known_orders);
        Ok(Some(ExpandedReport { report, common_orders }))
    }

    /// As the leader: the encoded response with these encoded orders.
    pub fn respond(&mut self, expanded: ExpandedReport, orders: &[u8]) -> Vec<u8> {
        let orders = DigestedMessage::new(orders);
        let delta = Delta::between(expanded.common_orders.as_ref(), &orders);
        *self = Self { report: Some(expanded.report), orders: Some(orders) };
        ShortResponse { orders: Some(delta) }.encode()
    }
}

impl ShortResponse {
    /// The encoded response that requests the whole report.
    #[must_use]
    pub fn unknown_base() -> Vec<u8> {
        Self { orders: None }.encode()
    }
}

impl From<DeltaError> for Fault {
    fn from(error: DeltaError) -> Self {
        Self::new(FaultCode::InvalidArgument, alloc::format!("{error}"))
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::put_encoded;
    use specs::wire::revocation::OrdersTrailer;

    use super::*;

    /// A large field that never changes, and a counter.
    fn message(counter: u8) -> DigestedMessage {
        let mut bytes = alloc::vec![0x08, counter];
        put_encoded(&[7; 20_000], 2, &mut bytes);
        DigestedMessage::new(&bytes)
    }

    #[derive(Default)]
    struct Sides {
        sender: LastExchange,
        leader: LastExchange,
    }

    impl Sides {
        fn respond(&mut self, request: &[u8]) -> Vec<u8> {
            let Some(expanded) = self.leader.expand(request, usize::MAX).unwrap() else {
                return ShortResponse::unknown_base();
            };
            let echo = expanded.report.clone();
            self.leader.respond(expanded, echo.as_ref())
        }

        /// The bytes in both directions.
        fn exchange(&mut self, counter: u8) -> Result<usize, DeltaError> {
            let report = message(counter);
            let request = self.sender.request(&report);
            let response = self.respond(&request);
            let orders = self.sender.handle_response(&report, &response)?;
            assert_eq!(orders.as_ref(), report.as_ref());
            Ok(request.len() + response.len())
        }
    }

    #[test]
    fn only_the_first_exchange_carries_everything() {
        let mut sides = Sides::default();
        assert!(sides.exchange(1).unwrap() > 40_000);
        assert!(sides.exchange(2).unwrap() < 256);
    }

    #[test]
    fn lost_response_or_new_leader_costs_one_whole_exchange() {
        let mut sides = Sides::default();
        sides.exchange(1).unwrap();
        sides.respond(&sides.sender.request(&message(2)));
        assert_eq!(sides.exchange(3), Err(DeltaError::UnknownBase));
        assert!(sides.exchange(3).unwrap() > 40_000);
        sides.leader = LastExchange::default();
        assert_eq!(sides.exchange(4), Err(DeltaError::UnknownBase));
        assert!(sides.exchange(4).unwrap() > 40_000);
        assert!(sides.exchange(5).unwrap() < 256);
    }

    #[test]
    fn offer_and_revocation_trailer_do_not_hide_each_other() {
        let trailer = OrdersTrailer { update: None, wants_list: true, chain: None };
        let mut orders = trailer.encode();
        ShortReportOffer { is_offered: true }.encode_to(&mut orders);
        assert_eq!(OrdersTrailer::decode(&orders), Ok(trailer));
        assert!(ShortReportOffer::decode(&orders).unwrap().is_offered);
    }

    #[test]
    fn repeated_request_is_answered_again() {
        let mut sides = Sides::default();
        sides.exchange(1).unwrap();
        sides.respond(&sides.sender.request(&message(2)));
        assert!(sides.exchange(2).is_ok());
    }
}

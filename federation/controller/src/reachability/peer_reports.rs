//! Sends a host's reports to a home: as short reports once the home has offered them, and whole
//! after any failure.

use bytes::Bytes;
use fabric_quic::delta::{DeltaError, DigestedMessage};
use fabric_quic::short_report::{LastExchange, ShortReportOffer};
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::method::Method;

use crate::reachability::peer_calls::call_peer;
use crate::shared::Shared;

#[derive(Default)]
pub(crate) struct ReportSender {
    /// None while the home is not known to serve short reports.
    exchange: Option<LastExchange>,
}

impl ReportSender {
    /// Returns the encoded orders.
    pub(crate) async fn send(
        &mut self,
        shared: &Shared,
        home: &SiteId,
        report: Vec<u8>,
    ) -> Result<Bytes, Fault> {
        let Some(mut exchange) = self.exchange.take() else {
            let orders = call(shared, home, Method::PeerReport, report).await?;
            let is_offered = ShortReportOffer::decode(&orders).is_ok_and(|it| it.is_offered);
            self.exchange = is_offered.then(LastExchange::default);
            return Ok(orders);
        };
        let report = DigestedMessage::new(&report);
        let mut orders = Err(DeltaError::UnknownBase);
        // The second request has no base.
        for _ in 0..2 {
            let request = exchange.request(&report);
            let response = call(shared, home, Method::PeerShortReport, request).await?;
            orders = exchange.handle_response(&report, &response);
            if !matches!(orders, Err(DeltaError::UnknownBase)) {
                break;
            }
        }
        let orders = Bytes::from_owner(orders?);
        self.exchange = Some(exchange);
        Ok(orders)
    }
}

async fn call(
    shared: &Shared,
    home: &SiteId,
    method: Method,
    body: Vec<u8>,
) -> Result<Bytes, Fault> {
    shared.timings.count_peer_bytes(home.as_str(), body.len());
    let answer = call_peer(shared, home, method, body, Millis::ZERO).await?;
    shared.timings.count_peer_bytes(home.as_str(), answer.len());
    Ok(answer)
}

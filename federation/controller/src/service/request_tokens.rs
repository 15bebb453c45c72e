//! The tokens of requests to engines. They are derived from the site's private key, so every leader
//! computes the same token and the log has none.

use fabric_quic::redeem::{self, TokenKey};
use fabric_quic::token::{Secret, Token, TokenKind};
use federation_core::{Command, EnrolTemporaryNode, State};
use specs::id::{NodeRequestId, TokenId};
use specs::unit::Timestamp;
use specs::wire::agent::NodeOrders;
use specs::wire::engine::node_name_prefix;
use specs::wire::join::EnrolRequest;

use super::invitation::{addresses, digest};
use crate::shared::Shared;

/// The upper half of the id of such a token. The lower half is the request's id.
const MARK: u128 = u64::from_be_bytes(*b"requests") as u128;
/// A token is valid for as long as its request is open, however long the cluster's queue is.
const NEVER: Timestamp = Timestamp(u64::MAX);

/// None for the id of another token.
pub(super) fn request_of(token: TokenId) -> Option<NodeRequestId> {
    u64::try_from(token.0 ^ MARK << u64::BITS).ok().map(NodeRequestId)
}

pub(super) fn key(shared: &Shared, request: NodeRequestId) -> TokenKey {
    redeem::token_key(&shared.env.crypto, &secret(shared, request))
}

fn secret(shared: &Shared, request: NodeRequestId) -> Secret {
    let crypto = &shared.env.crypto;
    let site_key = crypto.sha256(shared.authority().private_key());
    Secret(crypto.hmac(&site_key, format!("token of node request {request}").as_bytes()))
}

/// Fills in the tokens that an engine's orders ask for.
pub(super) fn add_to(shared: &Shared, state: &State, orders: &mut NodeOrders) {
    for order in orders.engine.iter_mut().flat_map(|engine| &mut engine.requests) {
        let Some(text) = &mut order.token else { continue };
        let token = Token {
            kind: TokenKind::Enrol,
            id: TokenId(MARK << u64::BITS | u128::from(order.request.0)),
            secret: secret(shared, order.request),
            site: shared.site.clone(),
            pin: shared.authority().pin(),
            addresses: addresses(state),
            expires: NEVER,
            bound: Some(format!("{}*", node_name_prefix(&orders.node, order.request))),
        };
        *text = token.to_text();
    }
}

/// The command by which a node uses the token.
pub(super) fn enrolment(shared: &Shared, request: NodeRequestId, args: &EnrolRequest) -> Command {
    Command::EnrolTemporaryNode(EnrolTemporaryNode {
        request,
        node: args.node.clone(),
        digest: digest(shared, &args.csr.0),
        at: shared.env.clock.wall(),
    })
}

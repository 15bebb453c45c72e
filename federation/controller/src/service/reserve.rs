//! Creates, ends and lists reservations of capacity for an account.

use std::sync::Arc;

use federation_core::{
    Command, CreateReservation, DeleteReservation, Redaction, Reply, ReserveAsk, State, Window,
    choose, reservation_views,
};
use specs::fault::{Fault, FaultCode};
use specs::id::ReservationName;
use specs::unit::{GpuCount, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    CreateReservationRequest, DeleteReservationRequest, Empty, ReservationViews,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) fn list(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
) -> Result<ReservationViews, Fault> {
    let reservations = reservation_views(state, shared.env.clock.wall());
    let reservations = Redaction::new(state, request.principal()?).reservations(reservations);
    Ok(ReservationViews { revision: state.revision, reservations })
}

/// Chooses nodes and proposes the reservation, which `apply` checks again. Returns the result.
pub(crate) async fn make(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: CreateReservationRequest,
) -> Result<ReservationViews, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::DEMANDS, "a reservation")?;
    let at = shared.env.clock.wall();
    let mut command = CreateReservation {
        name: args.name.clone(),
        account: args.account,
        class: args.class,
        gpus: args.gpus,
        nodes: Vec::new(),
        start: args.start,
        end: args.end,
        beside_jobs: args.beside_jobs,
        by: request.user(),
        at,
        evicts: args.evicts,
        later: args.later,
        is_maintenance: args.is_maintenance,
    };
    if command.is_maintenance {
        state.version.require(ClusterVersion::BILLING, "`--maintenance`")?;
    }
    if command.evicts || !command.later.is_empty() {
        state
            .version
            .require(ClusterVersion::ENDINGS, "a reservation that repeats or stops jobs")?;
    }
    let ask = match (args.nodes.as_slice(), args.gpus) {
        ([], GpuCount::ZERO) => {
            let message = "a reservation needs --gpus or --node";
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        ([], gpus) => ReserveAsk::Gpus(gpus),
        (nodes, _) => ReserveAsk::Nodes(nodes),
    };
    // A repeated request must find its reservation, even if no other nodes are free.
    command.nodes = match state.reservations.get(&args.name) {
        Some(known) if args.nodes.is_empty() => known.nodes.clone(),
        Some(_) | None => choose(&state, ask, &Window::of(&command))?,
    };
    audited::propose(shared, request, Command::CreateReservation(command)).await?;
    let state = shared.confirm().await?;
    let views = reservation_views(&state, at);
    let reservations = views.into_iter().filter(|view| view.name == args.name).collect();
    Ok(ReservationViews { revision: state.revision, reservations })
}

pub(crate) async fn end(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    DeleteReservationRequest { name }: DeleteReservationRequest,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::DEMANDS, "a reservation")?;
    let Some(known) = state.reservations.get(&name) else { return Err(no_reservation(&name)) };
    let number = known.number;
    let deleted_at = shared.env.clock.wall();
    let command =
        DeleteReservation { name: name.clone(), number, over_at: Timestamp(0), deleted_at };
    match audited::propose(shared, request, Command::DeleteReservation(command)).await? {
        Reply::NoOp(_) => Err(no_reservation(&name)),
        Reply::Done
        | Reply::Jobs { .. }
        | Reply::Controller(_)
        | Reply::Placed { .. }
        | Reply::Each(_)
        | Reply::Refused(_) => Ok(Empty {}),
    }
}

fn no_reservation(name: &ReservationName) -> Fault {
    let message = format!("there is no reservation {name}");
    Fault::new(FaultCode::NotFound, message).with_hint("see `federation reservation ls`")
}

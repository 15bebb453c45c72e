//! Messages about reservations.

use specs::id::Revision;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::client;

use super::values::{account, class, job, node, reservation_name};
use super::{Sample, sample};

fn reservation_view() -> client::ReservationView {
    client::ReservationView {
        hidden_others: 3,
        name: reservation_name(),
        account: account(),
        class: Some(class("h200")),
        asked: GpuCount(12),
        gpus: GpuCount(16),
        used: GpuCount(8),
        nodes: vec![node("n05"), node("n06")],
        start: Timestamp(1_790_000_000_000),
        end: Timestamp(1_790_000_600_000),
        is_on: true,
        others: vec![job()],
        by: "ops".to_owned(),
        made_at: Timestamp(1_789_000_000_000),
        number: Revision(86),
        evicts: true,
        is_maintenance: true,
        charged_milli: 7_500,
        is_over_budget: true,
        times_left: 51,
        last_end: Timestamp(1_820_000_000_000),
    }
}

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&client::CreateReservationRequest {
            name: reservation_name(),
            account: account(),
            class: Some(class("h200")),
            gpus: GpuCount(12),
            nodes: vec![node("n05")],
            start: Timestamp(1_790_000_000_000),
            end: Timestamp(1_790_000_600_000),
            is_maintenance: true,
            beside_jobs: true,
            evicts: true,
            later: vec![client::Period {
                start: Timestamp(1_790_600_000_000),
                end: Timestamp(1_790_600_600_000),
            }],
        }),
        sample(&client::Period {
            start: Timestamp(1_790_600_000_000),
            end: Timestamp(1_790_600_600_000),
        }),
        sample(&client::DeleteReservationRequest { name: reservation_name() }),
        sample(&reservation_view()),
        sample(&client::ReservationViews {
            revision: Revision(87),
            reservations: vec![reservation_view()],
        }),
    ]
}

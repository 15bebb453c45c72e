//! Usage records and budgets.

use specs::codec::Blob;
use specs::id::{Epoch, JobId, LeaseId, Revision};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::usage::*;
use specs::wire::client::{
    AccountCredits, BatchPage, BatchQuery, CreditEntered, CreditRequest, SiteCertificates,
    StatementPage, StatementQuery, TenantPrice, TenantPrices, UsageCursor, UsagePage, UsageQuery,
    UsageRow, UsageView,
};

use super::{Sample, sample};

const PERIOD: TimeSpan = TimeSpan { start: Timestamp(1), end: Timestamp(2) };
const CONSUMPTION: Consumption = Consumption {
    gpu_micros: 5,
    metered_micros: 4,
    millijoules: 3,
    sampled_micros: 2,
    busy_micros: 1,
    unused_micros: 1,
};
const EFFICIENCY: Efficiency =
    Efficiency { idle_gpus: Some(1), gpu_memory_peak_mib: Some(2), memory_peak_mib: Some(3) };
const GUEST: GuestUsage = GuestUsage {
    job: JobId(7),
    epoch: Epoch(2),
    consumption: CONSUMPTION,
    efficiency: EFFICIENCY,
    load: Some(LOAD),
};
pub(crate) const LOAD: GpuLoad = GpuLoad { gpus: 2, percent_sum: 150, memory_mib: 3 };
const CREDIT: CreditAmount = CreditAmount { nano_euros: 1, gpu_micros: 2, is_reversal: true };
const CURSOR: UsageCursor = UsageCursor { next: 1, last: 2 };
pub(crate) const READING: MeterReading = MeterReading {
    lease: LeaseId(1),
    ran: Millis(4),
    age: Millis(3),
    counted_from: Millis(2),
    consumption: CONSUMPTION,
    efficiency: EFFICIENCY,
};
pub(crate) const BILLING: LoanBilling =
    LoanBilling { price: Some(MicroEuro(2)), counts_allocation: true };
pub(crate) const CHANGE: BudgetChange = BudgetChange {
    gpu_micros: Some(1),
    nano_euros: Some(2),
    is_monthly: Some(true),
    is_hard: Some(true),
};
pub(crate) const HIGHEST_COST: HighestCost =
    HighestCost { gpu_micros: 1, nano_euros: Some(2), attempts: 3 };
pub(crate) const BUDGET: Budget = Budget {
    gpu_micros: Some(1),
    nano_euros: Some(2),
    since: Some(Timestamp(3)),
    used: Spending { gpu_micros: 4, nano_euros: 5 },
    unspent_credit: Some(Spending { gpu_micros: 6, nano_euros: 7 }),
    is_hard: true,
    stopped_at: Some(Timestamp(6)),
};

pub(crate) fn dispute() -> UsageDispute {
    UsageDispute { at: Timestamp(1), text: "price".into() }
}

pub(crate) fn receipt() -> BatchReceipt {
    BatchReceipt {
        number: 2,
        previous: 1,
        host_signature: Blob(vec![3]),
        disputes: [(1, "price".into())].into(),
        home_signature: Blob(vec![4]),
    }
}

pub(crate) fn of_host() -> HostUsage {
    let batch = UsageBatch { receipt: receipt(), records: vec![record()] };
    HostUsage {
        gpu_watts: 700,
        batch: Some(batch),
        running: vec![GUEST],
        serves_batches: true,
        closing: Some(closing().into()),
    }
}

fn record() -> UsageRecord {
    UsageRecord {
        attempt: BilledAttempt {
            home: "berlin".parse().unwrap(),
            host: "giga".parse().unwrap(),
            job: JobId(7),
            epoch: Epoch(2),
            class: "b200".parse().unwrap(),
            gpu_milli: 500,
            price: BILLING.price,
        },
        period: PERIOD,
        gpu_micros: 9_000_000,
        millijoules: 8_000_000,
        estimated_millijoules: 7,
        rates: EnergyRates { price: Some(1), carbon: Some(2), water: Some(3) },
        sampled_micros: 6,
        busy_micros: 5,
        efficiency: EFFICIENCY,
        is_last: true,
        unused_micros: 4_000_000,
        lost_micros: 3_000_000,
    }
}

pub(crate) fn all() -> Vec<Sample> {
    let tags = UsageTags {
        is_purged: true,
        alias: Some(70_001),
        account: "acme".parse().unwrap(),
        user: "ada".into(),
        name: "train".into(),
        labels: [("team".into(), "vision".into())].into(),
        admitted_in: Revision(3),
        kind: Some(UsageKind::Reservation),
        price: Some(MicroEuro(4)),
        credit: Some(CREDIT),
    };
    let tagged = TaggedRecord {
        record: record(),
        tags: Some(tags.clone().into()),
        status: RecordStatus::Countersigned,
    };
    let entry = UsageEntry {
        number: 1,
        previous: Blob(vec![2]),
        records: vec![tagged.clone()],
        receipt: Some(receipt()),
    };
    let mut all = vec![
        sample(&PERIOD),
        sample(&CONSUMPTION),
        sample(&EFFICIENCY),
        sample(&GUEST),
        sample(&READING),
        sample(&LOAD),
        sample(&BILLING),
        sample(&CHANGE),
        sample(&BUDGET),
        sample(&BUDGET.used),
        sample(&HIGHEST_COST),
        sample(&close()),
        sample(&close().last_batches[0]),
        sample(&closing()),
        sample(&dispute()),
        sample(&receipt()),
        sample(&of_host()),
        sample(&of_host().batch.unwrap()),
        sample(&record()),
        sample(&record().attempt),
        sample(&record().rates),
        sample(&record().totals()),
        sample(&tags),
        sample(&tagged),
        sample(&entry),
    ];
    all.extend(queries(entry));
    all.extend(prices());
    all
}

fn prices() -> Vec<Sample> {
    let scope =
        PriceScope { account: "acme".parse().ok(), is_spilled: true, class: "b200".parse().ok() };
    let price = TenantPrice { scope, price: Some(MicroEuro(4)) };
    let credit = AccountCredit {
        key: CreditKey { account: "acme".parse().unwrap(), id: "ticket-7".parse().unwrap() },
        amount: CREDIT,
        reason: "outage".into(),
        entered_at: Timestamp(1),
        reversed_at: Some(Timestamp(2)),
    };
    vec![
        sample(&price.scope),
        sample(&price),
        sample(&TenantPrices { prices: vec![price] }),
        sample(&CREDIT),
        sample(&credit.key),
        sample(&credit),
        sample(&CreditRequest { key: credit.key.clone(), amount: CREDIT, reason: "outage".into() }),
        sample(&CreditEntered { credit: credit.clone(), is_repeated: true }),
        sample(&AccountCredits { credits: vec![credit] }),
    ]
}

fn queries(entry: UsageEntry) -> Vec<Sample> {
    let cursor = Some(CURSOR);
    let row = UsageRow {
        name: "giga".into(),
        is_lent: true,
        totals: record().totals(),
        unsigned: 1,
        disputed: 2,
        efficiency: EFFICIENCY,
        until: Timestamp(3),
        charged: Some(record().totals()),
        credited_nano_euros: 5,
        reversed_nano_euros: 4,
        resource_name: Some("train".into()),
    };
    vec![
        sample(&CURSOR),
        sample(&row),
        sample(&UsageQuery {
            period: PERIOD,
            view: UsageView::ByLabel,
            label: "team".into(),
            account: "acme".parse().ok(),
            user: Some("ada".into()),
            job: Some("train".into()),
            cursor,
        }),
        sample(&UsagePage {
            rows: vec![row],
            records: entry.records.clone(),
            cursor,
            missing: 1,
            omitted: 2,
            unknown: Some("user ada".into()),
            goodput: Some(goodput()),
            awaited_peers: vec!["giga".parse().unwrap()],
            departed_peers: vec!["giga".parse().unwrap()],
        }),
        sample(&goodput()),
        sample(&goodput().losses[0]),
        sample(&StatementQuery { peer: "giga".parse().unwrap(), month: PERIOD, cursor }),
        sample(&BatchQuery { since: Timestamp(1), cursor }),
        sample(&BatchPage {
            chain: Some(super::joins::key_chain()),
            unsettled: entry.records.clone(),
            batches: vec![entry.clone()],
            cursor,
            missing: 1,
        }),
        sample(&signer()),
        sample(&StatementPage {
            signers: vec![signer()],
            closes: vec![close()],
            open_reason: Some("it has not ended".into()),
            authorities: vec![Blob(vec![1])],
            batches: vec![entry],
            awaited_peers: vec!["giga".parse().unwrap()],
            departed_peers: vec!["giga".parse().unwrap()],
            cursor,
            missing: 1,
        }),
    ]
}

fn close() -> MonthClose {
    MonthClose {
        first: "berlin".parse().unwrap(),
        second: "giga".parse().unwrap(),
        months: PERIOD,
        last_batches: vec![LastBatch {
            month: Timestamp(1),
            host: "giga".parse().unwrap(),
            number: 2,
        }],
        first_signature: Blob(vec![3]),
        second_signature: Blob(vec![4]),
        departed_at: Some(Timestamp(5)),
    }
}

fn closing() -> ClosingReport {
    ClosingReport {
        closed_until: Timestamp(1),
        draft: Some(close()),
        proposal: Some(close()),
        signed: Some(close()),
        is_departing: true,
        has_departure_close: true,
    }
}

fn signer() -> SiteCertificates {
    SiteCertificates { certificates: vec![Blob(vec![1])] }
}

fn goodput() -> Goodput {
    let loss =
        GoodputLoss { cause: "node".into(), attempts: 2, unsaved: Millis(3), waiting: Millis(4) };
    Goodput { kept: Millis(90), losses: vec![loss] }
}

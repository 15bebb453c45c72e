//! Messages about lend rules, recalls and peerings.

use specs::id::{Epoch, GrantId, JobId};
use specs::site::{LendRules, LendTerms, Notice, PeeringStage};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::{
    LendRuleRequest, LoanView, PeeringRequest, PeeringView, RecallRequest, RecallView,
};

use super::values::{job, lend_rule, site};
use super::{Sample, sample};

pub(crate) const SPAN: Option<Millis> = Some(Millis(300_000));
pub(crate) const NOTICE: Notice = Notice { span: SPAN };
pub(crate) const TERMS: LendTerms =
    LendTerms { notice: SPAN, min_run: Millis(1_800_000), weight: 3 };

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&NOTICE),
        sample(&TERMS),
        sample(&peering()),
        sample(&recall()),
        sample(&LendRuleRequest {
            to: Some(site("giga")),
            class: Some("b200".parse().unwrap()),
            removes: true,
            gpus: Some(GpuCount(64)),
            keep: Some(GpuCount(8)),
            notice: Some(NOTICE),
            min_run: Some(Millis(60_000)),
            weight: Some(3),
            is_dry_run: true,
            all: Some(LendRules { rules: vec![lend_rule()] }),
        }),
        sample(&RecallRequest { jobs: vec!["train".to_owned()], peer: Some(site("giga")) }),
        sample(&PeeringRequest {
            peer: site("giga"),
            stage: PeeringStage::Draining,
            deadline: SPAN,
        }),
    ]
}

pub(crate) fn peering() -> PeeringView {
    PeeringView {
        stage: PeeringStage::Leaving,
        peer_stage: Some(PeeringStage::Drained),
        deadline: Some(Timestamp(1_780_000_000_010)),
        waits_for: vec!["the link".to_owned()],
        recalls: 4,
        lent_gpu_seconds: 7_200,
        jobs_with_pending_files: vec![JobId(7)],
    }
}

pub(crate) fn recall() -> RecallView {
    RecallView {
        reason: "rules".to_owned(),
        stops_at: Some(Timestamp(1_780_000_000_011)),
        ends_by: Some(Timestamp(1_780_000_010_011)),
        kept_gpus: Some(GpuCount(4)),
    }
}

pub(crate) fn loan_view() -> LoanView {
    LoanView {
        job: job(),
        epoch: Epoch(2),
        home: site("berlin"),
        host: site("giga"),
        grants: vec![GrantId(11), GrantId(12)],
        gpus: GpuCount(8),
        state: "running".to_owned(),
        name: "llama-ft".to_owned(),
        notice: SPAN,
        recall: Some(recall()),
    }
}

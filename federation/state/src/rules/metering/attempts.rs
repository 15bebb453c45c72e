//! The terms and the tags with which an attempt is billed.

use alloc::sync::Arc;

use specs::id::Revision;
use specs::job::{GPU_MILLI, JobSpec};
use specs::usage::UsageTags;

use crate::state::charge::account_of;

/// Thousandths of a GPU, on all nodes.
pub fn gpu_milli(spec: &JobSpec) -> u64 {
    let share = if spec.needs.gpu_milli == 0 { GPU_MILLI } else { spec.needs.gpu_milli };
    u64::from(spec.gpus().0) * u64::from(share)
}

pub(crate) fn tags(spec: &JobSpec, submitter: &str, admitted_in: Revision) -> Arc<UsageTags> {
    Arc::new(UsageTags {
        is_purged: false,
        alias: None,
        account: spec.account.clone().unwrap_or_else(|| account_of(submitter)),
        user: submitter.into(),
        name: spec.name().into(),
        labels: spec.labels.clone(),
        admitted_in,
        price: None,
        credit: None,
        kind: None,
    })
}

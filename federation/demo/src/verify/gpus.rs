//! Checks of the demo's GPUs: the sick one was detected before any job ran, all others are proven,
//! and the home relied only on proofs that it had verified itself.

use std::collections::BTreeSet;

use specs::gpu::{BurnInEnd, BurnInTier, GpuState};

use super::{Check, DemoFindings, Drawn, check, stamps};
use crate::gpus::{Admission, SeenGpu, SickGpu};

/// Maximum number of GPUs that a check lists.
const NAMED_MAX: usize = 4;

fn find<'a>(sick: &SickGpu, gpus: &'a [SeenGpu]) -> Option<&'a SeenGpu> {
    gpus.iter().find(|gpu| sick.is(gpu))
}

/// Its admission found the sick GPU, and it stayed out of service.
pub(crate) fn sick_is_out(seen: &DemoFindings) -> Check {
    const NAME: &str = "the faulty GPU was found";
    let Some(sick) = &seen.sick else {
        return check(NAME, &["no fault was injected".into()], String::new());
    };
    let before = find(sick, &seen.admitted);
    let after = find(sick, &seen.gpus);
    let (Some(before), Some(after)) = (before, after) else {
        let fault = format!("{} does not know GPU {} of {}", sick.site, sick.index, sick.node);
        return check(NAME, &[fault], String::new());
    };
    let mut faults = Vec::new();
    for (gpu, when) in [(before, "before any job ran"), (after, "at the end")] {
        if gpu.view.state != Some(GpuState::Quarantined) || gpu.view.proof.is_some() {
            faults.push(format!("{} was {} {when}", gpu.name(), gpu.state()));
        }
    }
    let admission = before.view.last.as_ref();
    let is_found =
        admission.is_some_and(|it| (it.tier, it.end) == (BurnInTier::T2, BurnInEnd::Fault));
    if !is_found {
        let end = admission.map_or_else(|| "never ended".into(), |it| it.end.to_string());
        faults.push(format!("the admission of {}: {end}", before.name()));
    }
    let why = &before.view.why;
    let good = format!("{} of {}: {why}", before.name(), sick.site);
    check(NAME, &faults, good)
}

/// All others have passed their burn-in, and did not turn bad since.
pub(crate) fn others_are_proven(seen: &DemoFindings) -> Check {
    let others = seen.gpus.iter().filter(|gpu| !seen.is_sick(gpu));
    let (proven, not): (Vec<_>, Vec<_>) =
        others.partition(|gpu| gpu.admission() == Admission::Proven);
    let named = not.iter().take(NAMED_MAX);
    let mut faults: Vec<String> =
        named.map(|gpu| format!("{} of {} is {}", gpu.name(), gpu.site, gpu.state())).collect();
    if not.len() > NAMED_MAX {
        faults.push(format!("and {} more are not proven", not.len() - NAMED_MAX));
    }
    if seen.gpus.len() != seen.gpus_expected {
        faults.push(format!("{} of {} GPUs are known", seen.gpus.len(), seen.gpus_expected));
    }
    let good = format!("{} GPUs", proven.len());
    check("all other GPUs passed their burn-in", &faults, good)
}

/// According to their own stamps, tasks ran only on proven GPUs.
pub(crate) fn ran_on_proven(seen: &DemoFindings) -> Check {
    let mut used = BTreeSet::new();
    for stamp in stamps(&seen.witness) {
        used.extend(stamp.gpus.iter().map(|gpu| (stamp.site.clone(), stamp.node.clone(), *gpu)));
    }
    let mut faults = Vec::new();
    for (site, node, index) in &used {
        let found = seen.admitted.iter().find(|gpu| {
            let view = &gpu.view;
            gpu.site == site && view.node.as_str() == node && u32::from(view.index.0) == *index
        });
        // The sick GPU is never acceptable, even if its agent reports it as proven.
        if !found.is_some_and(|gpu| gpu.admission() == Admission::Proven && !seen.is_sick(gpu)) {
            faults.push(format!(
                "a job ran on {node}/{index} of {site}, which is faulty or has not passed"
            ));
        }
    }
    let good = format!("{} GPUs were used", used.len());
    check("jobs ran only on GPUs that passed", &faults, good)
}

/// Loans drew no more on any grant than the home had verified proofs of.
pub(crate) fn verified_at_home(seen: &DemoFindings) -> Check {
    let mut faults = Vec::new();
    for (grant, Drawn { drawn, verified }) in &seen.grants {
        if drawn > verified {
            faults.push(format!("grant {grant}: {drawn} GPUs drawn, {verified} verified"));
        }
    }
    if seen.gpus_verified == 0 {
        faults.push(format!("{} verified no proof of {}", seen.home, seen.host));
    }
    let good = format!("signed proofs of {} GPUs of {}", seen.gpus_verified, seen.host);
    check("the home verified the borrowed GPUs", &faults, good)
}

#[cfg(test)]
mod tests {
    use specs::gpu::BurnInResult;
    use specs::id::GrantId;
    use specs::wire::client::GpuView;

    use super::*;
    use crate::verify::tests::{broken, good, gpu};

    fn edit(
        seen: &mut DemoFindings,
        is_meant: impl Fn(&SeenGpu) -> bool,
        change: impl Fn(&mut GpuView),
    ) {
        let both = seen.admitted.iter_mut().chain(&mut seen.gpus);
        both.filter(|gpu| is_meant(gpu)).for_each(|gpu| change(&mut gpu.view));
    }

    #[test]
    fn a_sick_gpu_that_passes_is_reported() {
        let mut seen = good();
        let sick = seen.sick.clone().unwrap();
        let sound = gpu("x", "x", 0).view;
        edit(
            &mut seen,
            |gpu| sick.is(gpu),
            |view| {
                view.state = sound.state;
                view.proof.clone_from(&sound.proof);
                view.last.clone_from(&sound.last);
            },
        );
        assert_eq!(broken(&seen), ["the faulty GPU was found"]);
        let mut seen = good();
        // Found, but not by the admission.
        edit(
            &mut seen,
            |gpu| sick.is(gpu),
            |view| {
                let last = view.last.take().unwrap();
                view.last = Some(BurnInResult { tier: BurnInTier::T1, ..last });
            },
        );
        assert_eq!(broken(&seen), ["the faulty GPU was found"]);
        seen.gpus.retain(|gpu| !sick.is(gpu));
        assert_eq!(
            broken(&seen),
            ["the faulty GPU was found", "all other GPUs passed their burn-in"]
        );
    }

    #[test]
    fn another_gpu_out_of_service_is_reported() {
        let mut seen = good();
        let name = seen.gpus[0].name();
        edit(&mut seen, |gpu| gpu.name() == name, |view| view.withheld = Some("slow".into()));
        let wrong = ["all other GPUs passed their burn-in", "jobs ran only on GPUs that passed"];
        assert_eq!(broken(&seen), wrong);
    }

    #[test]
    fn a_job_on_the_sick_gpu_is_reported_even_with_a_proof() {
        let mut seen = good();
        let sick = seen.sick.clone().unwrap();
        edit(
            &mut seen,
            |gpu| sick.is(gpu),
            |view| *view = gpu(sick.site, sick.node.as_str(), sick.index.0).view,
        );
        let line = seen.witness.lines().next().unwrap();
        let mut stamp: Vec<String> = line.split(' ').map(str::to_owned).collect();
        for word in &mut stamp {
            let name = word.split('=').next().unwrap_or_default().to_owned();
            match name.as_str() {
                "site" => *word = format!("site={}", sick.site),
                "node" => *word = format!("node={}", sick.node),
                "gpus" => *word = format!("gpus={}", sick.index),
                _ => {}
            }
        }
        seen.witness += &format!("{}\n", stamp.join(" "));
        assert!(broken(&seen).contains(&"jobs ran only on GPUs that passed"));
    }

    #[test]
    fn a_loan_without_a_verified_proof_is_reported() {
        let mut seen = good();
        seen.grants.insert(GrantId(7), Drawn { drawn: 8, verified: 7 });
        assert_eq!(broken(&seen), ["the home verified the borrowed GPUs"]);
        let mut seen = good();
        seen.gpus_verified = 0;
        assert_eq!(broken(&seen), ["the home verified the borrowed GPUs"]);
    }
}

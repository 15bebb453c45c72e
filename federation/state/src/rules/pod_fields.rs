//! Which engines accept the fields that a job passes to its pods (`specs/decisions/kubernetes.md`).
//! The table of fields may change between releases, so `apply` must not use this module.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::job::JobSpec;
use specs::job::pod::fields::{Fragment, PERMISSIONS};
use specs::wire::engine::EngineDescription;

use crate::state::State;

/// Checks that an engine of this site accepts the job's passed fields.
///
/// # Errors
/// The message names every field that is in the way.
pub fn check_pod_fields(state: &State, spec: &JobSpec) -> Result<(), Fault> {
    if spec.passed_fields().is_empty() {
        return Ok(());
    }
    let fragment = Fragment::parse(spec.passed_fields(), spec.gpus_per_node);
    let engines = state.engines.values().filter_map(|engine| engine.description.as_ref());
    let closest = engines
        .filter(|engine| engine.pods.is_some())
        .map(|engine| fragment.obstacles(&engine.allowed_pod_fields))
        .min_by_key(Vec::len);
    if !fragment.obstacles(&PERMISSIONS.map(String::from)).is_empty() {
        let all = closest.unwrap_or_else(|| fragment.obstacles(&[]));
        let message = format!("the job is not valid: spec.kubernetes.passed: {}", all.join("; "));
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let Some(obstacles) = closest else {
        let paths: Vec<String> =
            fragment.fields.iter().map(|it| format!("`{}`", it.path)).collect();
        let message =
            format!("the site has no Kubernetes engine for these pod fields: {}", paths.join(", "));
        let hint = "remove the fields, or submit the job at a site with such an engine";
        return Err(Fault::new(FaultCode::Unplaceable, message).with_hint(hint));
    };
    if !obstacles.is_empty() {
        let message = format!("no engine allows the job's pod fields: {}", obstacles.join("; "));
        let hint = "remove the fields, or ask an operator to start the engine with these flags";
        return Err(Fault::new(FaultCode::Unplaceable, message).with_hint(hint));
    }
    if spec.placement.spill {
        let message = "the job is not valid: spec.placement.spill: must be false, because passed \
                       pod fields apply only at the job's home";
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(())
}

/// One sentence for each passed field that the engine refuses.
pub fn obstacles(engine: &EngineDescription, spec: &JobSpec) -> Vec<String> {
    Fragment::parse(spec.passed_fields(), spec.gpus_per_node).obstacles(&engine.allowed_pod_fields)
}

//! Keeps a job's affinities within the template's, and away from the pods of others.

use serde_json::Value;
use specs::job::pod::fields::{REQUIRED, items_mut};
use specs::job::pod::passed::items;

use crate::kubernetes::defaults::push;

pub(super) fn confine(fragment: &mut Value, own_pods: &Value, pod: &mut Value) {
    // An anti-affinity also keeps the selected pods from the job's machines.
    for kind in ["/affinity/podAffinity", "/affinity/podAntiAffinity"] {
        let Some(affinity) = fragment.pointer_mut(kind) else { continue };
        for term in items_mut(affinity, REQUIRED) {
            term["labelSelector"] = own_pods.clone();
        }
    }
    for constraint in items_mut(fragment, "topologySpreadConstraints") {
        constraint["labelSelector"] = own_pods.clone();
    }
    let terms = format!("/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms");
    if let Some(own) = pod.pointer_mut(&terms)
        && let Some(passed) = fragment.pointer_mut(&terms)
    {
        *own = intersection(own, &passed.take());
    }
}

/// A node has to match one term of a list, so each pair of terms becomes one.
fn intersection(own: &Value, passed: &Value) -> Value {
    let mut terms = Vec::new();
    for first in items(own) {
        for second in items(passed) {
            let mut term = first.clone();
            for list in ["matchExpressions", "matchFields"] {
                items(&second[list]).iter().for_each(|it| push(&mut term[list], it.clone()));
            }
            terms.push(term);
        }
    }
    terms.into()
}

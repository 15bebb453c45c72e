//! Keeps a job's security contexts within those of the template.

use serde_json::{Value, json};
use specs::job::pod::fields::items_mut;
use specs::job::pod::passed::{CONTAINER_LISTS, added_containers, items};

use super::merging::{add, conflict, remove};
use crate::kubernetes::defaults::{push, set_default};

const CONTEXT: &str = "securityContext";
const TOKEN: &str = "automountServiceAccountToken";
/// A container's value of these overrides that of its pod.
const OVERRIDABLE: [&str; 6] = [
    "runAsUser",
    "runAsGroup",
    "runAsNonRoot",
    "seccompProfile",
    "appArmorProfile",
    "seLinuxOptions",
];
/// A volume of these kinds belongs to one pod.
const PRIVATE_VOLUMES: [&str; 6] =
    ["emptyDir", "secret", "configMap", "projected", "downwardAPI", "ephemeral"];

/// Moves the settings of the job's pod to its containers, so that they change none of the
/// operator's containers.
///
/// # Errors
/// A setting contradicts the template.
pub(super) fn confine(
    fragment: &mut Value,
    template: &Value,
    has_shared_claim: bool,
) -> Result<(), String> {
    let of_pod = OVERRIDABLE.map(|name| remove(&mut fragment[CONTEXT], name));
    for list in CONTAINER_LISTS {
        for container in items_mut(fragment, list) {
            let context = &mut container[CONTEXT];
            for (name, value) in OVERRIDABLE.into_iter().zip(&of_pod) {
                set_default(&mut context[name], value.clone());
                add(&mut setting(template, name).clone(), &context[name], name)?;
            }
            check_group(template, &context["runAsGroup"])?;
            check_capabilities(template, context)?;
        }
    }
    let context = &mut fragment[CONTEXT];
    for group in items(&context["supplementalGroups"]).iter().chain([&context["fsGroup"]]) {
        check_group(template, group)?;
    }
    // The kubelet would change the group of all files in the operator's volumes.
    let mut volumes = items(&template["volumes"]).iter();
    let is_private = volumes.all(|it| PRIVATE_VOLUMES.iter().any(|kind| !it[kind].is_null()));
    if (has_shared_claim || !is_private) && !context["fsGroup"].is_null() {
        let group = remove(context, "fsGroup");
        push(&mut context["supplementalGroups"], group);
    }
    Ok(())
}

/// A pod that names a service account gets its token, unless the job or the template declines it.
pub(super) fn set_token(
    fragment: &mut Value,
    template: &Value,
    pod: &mut Value,
) -> Result<(), String> {
    let alias = remove(fragment, "serviceAccount");
    let account = &mut fragment["serviceAccountName"];
    set_default(account, alias);
    add(&mut template["serviceAccount"].clone(), account, "serviceAccountName")?;
    if !account.is_null() {
        pod[TOKEN] = json!(template[TOKEN] != false);
    }
    let wanted = remove(fragment, TOKEN);
    if wanted == true && template[TOKEN] == false {
        return Err(conflict(TOKEN, &wanted, &template[TOKEN]));
    }
    if !wanted.is_null() && template[TOKEN].is_null() {
        pod[TOKEN] = wanted;
    }
    Ok(())
}

/// All containers of a pod resolve names alike, and the operator's may send credentials.
pub(super) fn check_name_resolution(fragment: &Value, template: &Value) -> Result<(), String> {
    let dns = &fragment["dnsConfig"];
    let changes = [&fragment["hostAliases"], &dns["nameservers"], &dns["searches"]];
    if added_containers(template).next().is_some() && changes.iter().any(|it| !it.is_null()) {
        let why = "`hostAliases` and `dnsConfig` would also apply to the containers of the \
                   engine's template";
        return Err(why.into());
    }
    Ok(())
}

/// An added container has the restrictions of the template's, but not its privileges.
pub(super) fn inherited(main: &Value) -> Value {
    let mut context = main[CONTEXT].clone();
    if context["privileged"] == true {
        remove(&mut context, "privileged");
    }
    remove(&mut context["capabilities"], "add");
    context
}

/// The passed fields of a delivery, which needs only the user that has written the job's files.
pub(crate) fn only_user(fragment: &Value) -> String {
    let [user, group] = ["runAsUser", "runAsGroup"].map(|name| setting(fragment, name));
    if user.is_null() && group.is_null() {
        return String::new();
    }
    json!({ CONTEXT: { "runAsUser": user, "runAsGroup": group } }).to_string()
}

/// The value that applies to the job's container.
fn setting<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let own = &pod["containers"][0][CONTEXT][name];
    if own.is_null() { &pod[CONTEXT][name] } else { own }
}

/// A template that fixes the user or the group also fixes which files the job can read.
fn check_group(template: &Value, group: &Value) -> Result<(), String> {
    let named = ["runAsUser", "runAsGroup"].map(|name| setting(template, name));
    let context = &template[CONTEXT];
    let mut own =
        items(&context["supplementalGroups"]).iter().chain([named[1], &context["fsGroup"]]);
    if group.is_null() || named.iter().all(|it| it.is_null()) || own.any(|it| it == group) {
        return Ok(());
    }
    Err(format!("the job asks for the group {group}, which the engine's template does not have"))
}

fn check_capabilities(template: &Value, context: &Value) -> Result<(), String> {
    let own = setting(template, "capabilities");
    for added in items(&context["capabilities"]["add"]) {
        let name = added.as_str().unwrap_or_default();
        let mut dropped = items(&own["drop"]).iter().filter_map(Value::as_str);
        let is_dropped =
            dropped.any(|it| ["ALL", name].iter().any(|name| it.eq_ignore_ascii_case(name)));
        if is_dropped && !items(&own["add"]).contains(added) {
            return Err(format!(
                "the job adds the capability {name}, which the engine's template drops"
            ));
        }
    }
    Ok(())
}

//! A merge of JSON values that overwrites nothing.

use serde_json::Value;

/// Merges objects and appends lists.
///
/// # Errors
/// Both have different values at `path`, or below it.
pub(super) fn add(target: &mut Value, addition: &Value, path: &str) -> Result<(), String> {
    match (&mut *target, addition) {
        (_, Value::Null) => {}
        (Value::Null, _) => target.clone_from(addition),
        (Value::Object(own), Value::Object(added)) => {
            for (name, value) in added {
                add(own.entry(name).or_insert(Value::Null), value, &format!("{path}.{name}"))?;
            }
        }
        // The words of a command are one value.
        (Value::Array(own), Value::Array(added)) if !path.ends_with(".command") => {
            let others: Vec<Value> = added.iter().filter(|it| !own.contains(it)).cloned().collect();
            own.extend(others);
        }
        (own, _) if *own == *addition || is_restriction(path, addition) => own.clone_from(addition),
        (own, _) => return Err(conflict(path.trim_start_matches('.'), addition, own)),
    }
    Ok(())
}

pub(super) fn conflict(path: &str, passed: &Value, own: &Value) -> String {
    format!("the job sets `{path}` to {passed}, but the engine's template sets {own}")
}

/// Returns null if there is no such field.
pub(super) fn remove(object: &mut Value, key: &str) -> Value {
    object.as_object_mut().and_then(|fields| fields.remove(key)).unwrap_or_default()
}

fn is_restriction(path: &str, value: &Value) -> bool {
    match path.rsplit('.').next() {
        Some("runAsNonRoot" | "readOnlyRootFilesystem") => *value == true,
        Some("allowPrivilegeEscalation") => *value == false,
        _ => false,
    }
}

//! Finds out whether the pods of a gang may listen on a port that the file chooses.
//!
//! A wrong "yes" only keeps the gang off the nodes of other gangs, so the search is generous.

use serde_json::Value;

use crate::field::Field;

/// True if a command, a variable or a ConfigMap of the file names a port.
pub(crate) fn has_fixed_port(documents: &[Field<'_>]) -> bool {
    documents.iter().any(|document| value_names_port(document.value))
}

fn value_names_port(value: &Value) -> bool {
    match value {
        Value::String(text) => names_port(text),
        Value::Array(items) => {
            let words: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
            names_port(&words.join(" "))
                || items.iter().filter(|it| !it.is_string()).any(value_names_port)
        }
        Value::Object(fields) => fields.iter().any(|(key, field)| match key.as_str() {
            "image" | "metadata" | "status" => false,
            "valueFrom" => names_port(&format!("{}=9999", value["name"])),
            "value" => names_port(&format!("{}={field}", value["name"])),
            _ if let Some(text) = field.as_str() => names_port(&format!("{key}={text}")),
            _ => value_names_port(field),
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

fn names_port(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut after_word = text.split("port").skip(1);
    let mut addresses = text.split_whitespace().filter(|word| !word.contains("http"));
    // Without a port, these take the default of `torchrun` or of the launcher.
    let has_default =
        ["rdzv_endpoint", "rdzv-endpoint", "accelerate launch", "ray start", "deepspeed "]
            .iter()
            .any(|words| text.contains(words));
    after_word.any(|rest| starts_with_port(rest.trim_start_matches(|c: char| !c.is_alphanumeric())))
        || addresses.any(|word| word.split(':').skip(1).any(starts_with_port))
        || (has_default && !text.contains("master_port"))
}

fn starts_with_port(text: &str) -> bool {
    matches!(text.bytes().take_while(u8::is_ascii_digit).count(), 4 | 5)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_is_found_in_commands_and_variables() {
        for value in [
            json!(["torchrun", "--master-port", "29500"]),
            json!("python a.py --dist-url=tcp://$MASTER_ADDR:3333"),
            json!("torchrun --rdzv_endpoint=$MASTER_ADDR"),
            json!({ "data": { "run.sh": "PORT=${PORT:-6000}" } }),
            json!([{ "name": "MASTER_PORT", "value": "3389" }]),
        ] {
            assert!(value_names_port(&value), "{value}");
        }
    }

    #[test]
    fn the_assigned_port_is_not_a_fixed_one() {
        let container = json!({
            "image": "registry.example.org:5000/train:2024",
            "args": ["--rdzv_endpoint=$(MASTER_ADDR):$(MASTER_PORT)", "--steps", "1000"],
            "env": [{ "name": "TRACKER", "value": "http://tracker:5000" }],
            "ports": [{ "name": "pytorchjob-port", "containerPort": 23_456 }],
        });
        assert!(!value_names_port(&container));
    }
}

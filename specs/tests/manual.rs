//! The manual's reference names what the sources have: metrics, task variables, fields of job files.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::Value;
use specs::wire::client::UserRole;
use specs::wire::method::Method;
use specs::wire::permission::Permission;

fn read(path: &str) -> String {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Words that begin so, which stand between these marks.
fn words(text: &str, start: &str, mark: char) -> BTreeSet<String> {
    let quoted = text.split(mark).filter(|word| word.starts_with(start));
    let is_word = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    quoted.filter(is_word).map(ToOwned::to_owned).collect()
}

#[test]
fn every_metric_is_described() {
    let sources = [
        "fabric/daemon/src/collection_gauge.rs",
        "federation/controller/src/metrics.rs",
        "federation/controller/src/timings.rs",
        "federation/web/src/apps/metrics.rs",
        "gpu-agent/daemon/src/metrics.rs",
        "gpu-agent/gpu/src/metrics.rs",
        "gpu-agent/gpu/src/metrics/exporter.rs",
        "gpu-agent/attempts/src/cache/input_metrics.rs",
        "gpu-agent/daemon/src/metrics/node_health.rs",
    ];
    let defined: BTreeSet<String> =
        sources.iter().flat_map(|path| words(&read(path), "spillway_", '"')).collect();
    assert!(defined.len() > 40, "{defined:?}");
    let described = words(&read("specs/manual/reference/metrics.md"), "spillway_", '`');
    assert_eq!(defined, described, "left: the sources, right: the manual");
}

#[test]
fn the_states_of_reserved_gpus_are_described_as_exported() {
    let source = read("federation/controller/src/metrics.rs");
    let (_, function) = source.split_once("fn reserved(").unwrap();
    let (function, _) = function.split_once("\n}\n").unwrap();
    let entries = function.split("entry(\"").skip(1);
    let exported: Vec<&str> = entries.filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(exported.len(), 3, "{exported:?}");
    let page = read("specs/manual/reference/metrics.md");
    let row = page.lines().find(|line| line.contains("`spillway_gpus_reserved`")).unwrap();
    for state in exported {
        assert!(row.contains(&format!("`{state}`")), "{state} is missing in: {row}");
    }
}

#[test]
fn every_variable_of_a_task_is_described() {
    let source = read("gpu-agent/attempts/src/supervisor/environment.rs");
    let literals = source.split('"').skip(1).step_by(2);
    let defined: BTreeSet<&str> =
        literals.filter(|word| word.starts_with(|c: char| c.is_ascii_uppercase())).collect();
    assert!(defined.len() > 15, "{defined:?}");
    let page = read("specs/manual/reference/environment.md");
    let missing: Vec<&&str> = defined
        .iter()
        .filter(|name| *name != &"PCI_BUS_ID" && !page.contains(&format!("`{name}`")))
        .collect();
    assert!(missing.is_empty(), "the manual does not name {missing:?}");
}

/// Pages that tests write from help texts and schemas.
const GENERATED: [&str; 4] = ["federation.md", "gpu-agent.md", "job-file.md", "scenario.md"];
const PAGE_WIDTH: usize = 100;

#[test]
fn pages_are_wrapped_at_one_width() {
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("manual")];
    let mut too_long = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        if path.extension().is_none_or(|end| end != "md")
            || GENERATED.iter().any(|name| path.ends_with(name))
        {
            continue;
        }
        let page = fs::read_to_string(&path).unwrap();
        // Code blocks, table rows and the definitions of links cannot be wrapped.
        for line in page.split("```").step_by(2).flat_map(str::lines) {
            let is_exempt = line.trim_start().starts_with('|') || line.contains("]: https://");
            if !is_exempt && line.chars().count() > PAGE_WIDTH {
                too_long.push(format!("{}: {line}", path.display()));
            }
        }
    }
    assert!(too_long.is_empty(), "wrap at {PAGE_WIDTH} columns:\n{}", too_long.join("\n"));
}

/// The schema behind a reference, and behind `anyOf` with null.
fn followed<'a>(schema: &'a Value, all: &'a Value) -> &'a Value {
    let options = schema["anyOf"].as_array().into_iter().flatten();
    let schema = options.clone().find(|it| it.get("$ref").is_some()).unwrap_or(schema);
    let name = schema["$ref"].as_str().and_then(|name| name.rsplit('/').next());
    name.map_or(schema, |name| &all["$defs"][name])
}

fn kind(schema: &Value, all: &Value) -> String {
    let schema = followed(schema, all);
    if let Some(values) = schema["oneOf"].as_array() {
        let texts = values.iter().filter_map(|it| it["const"].as_str());
        return texts.map(|it| format!("`{it}`")).collect::<Vec<_>>().join(", ");
    }
    if let Some(values) = schema["enum"].as_array() {
        let texts: Vec<String> =
            values.iter().filter_map(Value::as_str).map(|it| format!("`{it}`")).collect();
        return texts.join(", ");
    }
    let types = schema["type"].as_array().cloned().unwrap_or_else(|| vec![schema["type"].clone()]);
    let name = types.iter().filter_map(Value::as_str).find(|it| *it != "null").unwrap_or("");
    let range = match (schema["minimum"].as_u64(), schema["maximum"].as_u64()) {
        (Some(least), Some(most)) => format!(", {least} to {most}"),
        _ => String::new(),
    };
    match name {
        "array" => format!("list of {}", kind(&schema["items"], all)),
        "" => "text or list".into(),
        "string" => "text".into(),
        "integer" => format!("number{range}"),
        "boolean" => "true or false".into(),
        _ => name.into(),
    }
}

/// A line for each field, the inner ones behind theirs.
fn fields(schema: &Value, all: &Value, above: &str, page: &mut String) {
    let Some(properties) = schema["properties"].as_object() else { return };
    let required: Vec<&Value> = schema["required"].as_array().into_iter().flatten().collect();
    for (name, field) in properties {
        let path = if above.is_empty() { name.clone() } else { format!("{above}.{name}") };
        let inner = followed(field, all);
        let text = field["description"].as_str().or_else(|| inner["description"].as_str());
        let text = text.unwrap_or_default().replace('\n', " ").replace('|', "\\|");
        let must =
            if required.iter().any(|it| it.as_str() == Some(name)) { "required. " } else { "" };
        let named = followed(&inner["additionalProperties"], all);
        let has_fields = inner["properties"].is_object() || named["properties"].is_object();
        let kind = if has_fields { String::new() } else { kind(field, all) };
        writeln!(page, "| `{path}` | {kind} | {must}{text} |").unwrap();
        fields(inner, all, &path, page);
        fields(named, all, &format!("{path}.NAME"), page);
        fields(followed(&inner["items"], all), all, &format!("{path}[]"), page);
    }
}

#[test]
fn every_field_of_a_job_file_is_described() {
    check_page("job.json", "job-file.md", "# Job file", "federation job schema");
}

#[test]
fn every_key_of_a_scenario_is_described() {
    check_page("chaos-scenario.json", "scenario.md", "# Scenario of `chaos`", "chaos schema");
}

fn check_page(schema: &str, page: &str, title: &str, command: &str) {
    let schema: Value = serde_json::from_str(&read(&format!("specs/schemas/{schema}"))).unwrap();
    let mut made = format!(
        "{title}\n\nYAML, JSON or TOML. `{command}` prints the JSON Schema that this page is made from.\n\n\
         | field | value | meaning |\n| --- | --- | --- |\n"
    );
    fields(&schema, &schema, "", &mut made);
    check_generated(page, &made);
}

#[test]
fn the_roles_of_every_method_are_described() {
    let mut made = String::from(
        "# Permissions\n\n\
         This page is generated from the table that controllers use. `own` means that the method is\n\
         limited to the jobs, accounts and reservations of the user's accounts.\n\
         `federation user whoami` lists the methods of the caller. The roles are described in\n\
         [users](../operate/users.md#roles).\n\n\
         | method | viewer | viewer without accounts | submitter | operator | admin | gateway |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    let mut methods = Method::ALL.to_vec();
    methods.retain(|method| method.permission() != Permission::Internal);
    methods.sort_by_key(|method| method.as_str());
    for method in methods {
        let cells = [
            right(method, UserRole::Viewer, false),
            right(method, UserRole::Viewer, true),
            right(method, UserRole::Submitter, false),
            right(method, UserRole::Operator, true),
            right(method, UserRole::Admin, true),
            right(method, UserRole::Gateway, false),
        ];
        writeln!(made, "| `{method}` | {} |", cells.join(" | ")).unwrap();
    }
    made.push_str(
        "\nThe method inside `stale.read` or `gateway.call` is checked as well. No user may call a\n\
         method that is not listed.\n",
    );
    check_generated("permissions.md", &made);
}

fn right(method: Method, role: UserRole, sees_all_accounts: bool) -> &'static str {
    if !method.permission().is_granted(role, sees_all_accounts) {
        return "-";
    }
    let nouns =
        ["event.", "files.", "job.", "loan.", "quota.", "reservation.", "upload.", "usage."];
    let is_scoped = nouns.iter().any(|noun| method.as_str().starts_with(noun));
    if is_scoped && !sees_all_accounts { "own" } else { "yes" }
}

pub(crate) fn check_generated(page: &str, made: &str) {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("manual/reference").join(page);
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, made).unwrap();
    }
    let kept = fs::read_to_string(&page).unwrap_or_default();
    assert!(
        kept == made,
        "renew the page: `UPDATE=1 cargo test -p specs --test integration manual`"
    );
}

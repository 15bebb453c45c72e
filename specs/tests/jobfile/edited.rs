//! Job files with entries that were commented out, and files that were pasted from a page.

use specs::jobfile::{self, Format};

use super::{MINIMAL, yaml};

const TOML: &str =
    "apiVersion = 'spillway/v1'\nkind = 'Job'\nmetadata.name = 'a'\n[spec.run]\ncommand = 'x'\n";

#[test]
fn a_restriction_whose_entries_are_commented_out_is_refused_at_its_line() {
    for (text, field, line) in [
        ("resources:\n    gpus:\n      model:\n      # - b200", "resources.gpus.model", 10),
        ("resources:\n    gpus:\n    # model: b200", "resources.gpus", 9),
        ("placement:\n    attributes:\n    # nic: ib", "placement.attributes", 9),
        ("placement:\n    attributes: {\n    # nic: ib\n     }", "placement.attributes", 9),
        ("placement:\n    topology: # {sameRack: require}", "placement.topology", 9),
        ("placement:\n\n    # dataResidency: [DE]", "placement", 8),
        ("data:\n  # - name: scans", "data", 8),
        ("after:\n  # - prepare", "after", 8),
        ("health:\n    # tier: soak", "health", 8),
        ("time:\n    # limit: 1h", "time", 8),
        ("time:\n    limit: # 1h", "time.limit", 9),
        ("placement:\n    spill: # false", "placement.spill", 9),
    ] {
        let error = yaml(&format!("{MINIMAL}  {text}\n")).unwrap_err();
        assert_eq!(error.path().to_string(), format!("spec.{field}"), "{error}");
        assert!(error.to_string().contains(&format!("job.yaml:{line}:")), "{error}");
    }
    for text in ["[spec.placement.attributes]\n# nic = 'ib'", "[spec]\ndata = [\n# {name = 'a'}\n]"]
    {
        let error = jobfile::read(&format!("{TOML}{text}\n"), Format::Toml, "a.toml").unwrap_err();
        assert_eq!(error.reason(), "has no value", "{error}");
    }
}

#[test]
fn empty_values_from_programs_and_other_comments_are_accepted() {
    for text in [
        "placement: {attributes: {}, topology: null}\n  # a comment",
        "data: []\n  # a comment",
        "resources: {gpus: {model: null}}",
        "resources:\n    # cpus: 8",
        "time:\n    # grace: 1m",
        "placement:",
    ] {
        assert_eq!(yaml(&format!("{MINIMAL}  {text}\n")), yaml(MINIMAL), "{text}");
    }
}

#[test]
fn fences_and_no_break_spaces_are_named() {
    for (text, format, cause) in [
        (format!("```yaml\n{MINIMAL}```\n"), Format::Yaml, "Markdown"),
        (format!("{MINIMAL}```\n"), Format::Yaml, "Markdown"),
        (format!("```toml\n{TOML}```\n"), Format::Toml, "Markdown"),
        (MINIMAL.replace("apiVersion: ", "apiVersion:\u{a0}"), Format::Yaml, "U+00A0"),
        (MINIMAL.replace("kind: ", "kind:\u{a0}"), Format::Yaml, "U+00A0"),
        (MINIMAL.replace("name: ", "name:\u{a0}"), Format::Yaml, "U+00A0"),
        (MINIMAL.replace("run:", "run:\u{a0}"), Format::Yaml, "U+00A0"),
        (MINIMAL.replace(": ", ":\u{a0}"), Format::Yaml, "U+00A0"),
    ] {
        let error = jobfile::read(&text, format, "job").unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_refused_attribute_has_a_suggestion() {
    let error =
        yaml(&format!("{MINIMAL}  placement: {{attributes: {{My_Lab X: a}}}}\n")).unwrap_err();
    assert!(error.reason().ends_with("'/'); try `My_Lab-X`"), "{error}");
}

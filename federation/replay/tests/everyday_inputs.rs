//! Traces, prices and scenarios as exports, spreadsheets and editors write them. Each is read as
//! its author intended, or produces a message that names the cause.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;

use federation_replay::read::{NoProgress, Progress};
use federation_replay::simulate::file::read_file;
use federation_replay::simulate::{Report, simulate_checked};
use federation_replay::trace::{Needs, read_jobs};

const COLUMNS: &str = "job_id,gpus,submit_s,duration_s";
/// Two jobs that each fill berlin, so that the second spills if giga lends.
const JOBS: &str = "job_id,tenant,submit_s,gpus,duration_s\na,lab,0,8,36000\nb,lab,0,8,36000\n";
const SCENARIO: &str = "\
apiVersion: spillway/v1
kind: Simulation
metadata: {name: everyday}
spec:
  sites:
    - {name: berlin, nodes: 1, gpusPerNode: 8}
    - name: giga
      nodes: 1
      gpusPerNode: 8
      #SITE
  workload:
    - jobs: jobs.csv
      #WORKLOAD
  #SPEC
";

#[derive(Default)]
struct Warnings(Vec<String>);

impl Progress for Warnings {
    fn read(&mut self, _: u64, _: u64) {}

    fn step(&mut self, _: &str, _: u64, _: u64) {}

    fn warn(&mut self, message: &str) {
        self.0.push(message.to_owned());
    }
}

#[derive(Debug)]
struct Trace {
    durations: Vec<u64>,
    warnings: String,
}

fn trace(text: &str) -> Result<Trace, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("jobs.csv");
    fs::write(&path, text).unwrap();
    let mut warnings = Warnings::default();
    let jobs = read_jobs(&path, Needs::Times, &mut warnings).map_err(|error| error.to_string())?;
    let durations = jobs.iter().map(|job| job.duration_s.unwrap()).collect();
    Ok(Trace { durations, warnings: warnings.0.join("\n") })
}

/// A trace with these durations, quoted where they contain the delimiter.
fn with_durations(delimiter: &str, durations: &[&str]) -> String {
    let mut text = COLUMNS.replace(',', delimiter) + "\n";
    for (index, duration) in durations.iter().enumerate() {
        let quote = if duration.contains(delimiter) { "\"" } else { "" };
        text += &format!("j{index}{delimiter}8{delimiter}0{delimiter}{quote}{duration}{quote}\n");
    }
    text
}

#[derive(Debug)]
struct Simulated {
    report: Report,
    notes: String,
}

fn simulate(scenario: &str, jobs: &str, prices: &str) -> Result<Simulated, String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [("what.yaml", scenario), ("jobs.csv", jobs), ("prices.csv", prices)] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let mut warnings = Warnings::default();
    let simulation = read_file(&folder.path().join("what.yaml"), &mut warnings);
    let simulation = simulation.map_err(|error| error.to_string())?;
    let report = simulate_checked(&simulation.cases[0].scenario).map_err(|it| it.to_string())?;
    Ok(Simulated { report, notes: [warnings.0, simulation.notes].concat().join("\n") })
}

fn with_prices(jobs: &str, rows: &str) -> Result<Simulated, String> {
    let prices = format!("time_s,site,eur_per_kwh,kg_co2_per_kwh\n{rows}");
    simulate(&SCENARIO.replace("#SPEC", "prices: prices.csv"), jobs, &prices)
}

fn jobs_of(tenants: &[&str]) -> String {
    let rows = tenants.iter().map(|tenant| format!("{tenant},0,1,60\n"));
    format!("tenant,submit_s,gpus,duration_s\n{}", rows.collect::<String>())
}

#[test]
fn other_values_of_the_column_decide_between_thousands_and_decimals() {
    let cases: [(&[&str], &[u64]); 9] = [
        (&["2.500", "3.600", "1.209.600"], &[2_500, 3_600, 1_209_600]),
        (&["1.209.600", "2.500"], &[1_209_600, 2_500]),
        (&["2,500", "900", "1,209,600"], &[2_500, 900, 1_209_600]),
        (&["2.500", "1.800,5"], &[2_500, 1_800]),
        (&["2.500", "59,5"], &[2_500, 59]),
        (&["12.345", "3600.125"], &[12, 3_600]),
        (&["12.345", "0.250"], &[12, 0]),
        (&["12,345", "3600,125"], &[12, 3_600]),
        (&["1\u{202f}800,5", "7'200"], &[1_800, 7_200]),
    ];
    for (written, meant) in cases {
        for delimiter in [",", ";", "\t", "|"] {
            let read = trace(&with_durations(delimiter, written)).unwrap();
            assert_eq!(read.durations, meant, "{written:?} {delimiter:?}");
            assert_eq!(read.warnings, "");
        }
    }
}

#[test]
fn other_columns_decide_if_the_column_itself_does_not() {
    let cases = [("a,8,0.000,2.500", 2), ("a,8,1.777.593.600,2.500", 2_500), ("a,8.0,0,2.500", 2)];
    for (row, meant) in cases {
        assert_eq!(trace(&format!("{COLUMNS}\n{row}\n")).unwrap().durations, [meant], "{row}");
    }
    let error = trace(&format!("{COLUMNS}\n17.5,8,0,2.500\n")).unwrap_err();
    assert!(error.contains("may be 2500 or 2.500"), "an id is no number: {error}");
}

#[test]
fn a_number_that_stays_ambiguous_is_refused_with_both_readings() {
    let cases: [&[&str]; 4] = [
        &["2.500"],
        &["2.500", "900", "3.600"],
        &["2.500", "86400"],
        &["2.500", "1.5", "1.209.600"],
    ];
    for written in cases {
        for delimiter in [",", ";", "\t", "|"] {
            let error = trace(&with_durations(delimiter, written)).unwrap_err();
            let expected = "jobs.csv:2: column `duration_s`: `2.500` may be 2500 or 2.500";
            assert!(error.contains(expected), "{written:?}: {error}");
        }
    }
}

#[test]
fn a_count_with_a_thousands_separator_is_not_read_as_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("jobs.csv");
    fs::write(&path, format!("{COLUMNS},gpu_milli\na,1,0,1.209.600,1.000\n")).unwrap();
    assert_eq!(read_jobs(&path, Needs::Times, &mut NoProgress).unwrap()[0].gpu_milli, 1_000);
}

#[test]
fn accounting_exports_are_read_without_their_extra_rows() {
    let pipes = COLUMNS.replace(',', "|");
    let cases = [
        (format!("{pipes}\n101|8|0|60\n102|8|5|90\n"), ""),
        (format!("{pipes}|\n101|8|0|60|\n102|8|5|90|\n"), ""),
        (
            format!("{pipes}|tres\n101|8|0|60|cpu=4,gres/gpu=8\n102|8|5|90|cpu=4,mem=2G,node=1\n"),
            "",
        ),
        (
            format!(
                "{pipes}\n101|8|0|60\n101.batch|8|0|60\n101.extern||0|60\n101.0|8|1|58\n102|8|5|90\n"
            ),
            "jobs.csv:3: rows that are job steps were left out (3 in all)",
        ),
        (format!("{COLUMNS}\n7_1,8,0,60\n7_1.batch,8,0,60\n7_2,8,0,90\n"), "job steps"),
        (format!("{COLUMNS}\n44.0,8,0,60\n44.1,8,0,90\n"), ""),
        (
            format!("{COLUMNS}\na,8,0,60\nb,8,5,90\nTotal,16,5,150\n"),
            "jobs.csv:4: rows that are totals",
        ),
        (
            format!("{COLUMNS},gpu_milli\na,8,0,60,1000\nb,8,5,90,1000\nTotal,16,,150,2000\n"),
            "totals",
        ),
        (format!("{COLUMNS}\nsum,8,0,60\nb,8,5,90\n"), ""),
        (
            format!("{COLUMNS}\na,8,0,60\n#x,8,0,7\nb,8,5,90\n"),
            "jobs.csv:3: rows that are commented out",
        ),
        (format!("{COLUMNS}\n#1,8,0,60\n#2,8,5,90\n"), ""),
        (format!("{COLUMNS}\na,8,0,60\na,8,0,90\n"), "jobs.csv:3: job `a` is listed again"),
        (
            format!("{COLUMNS},tennant\na,8,0,60,x\nb,8,5,90,y\n"),
            "column `tennant` is ignored; did you mean `tenant`?",
        ),
    ];
    for (text, warning) in cases {
        let read = trace(&text).unwrap();
        assert_eq!(read.durations, [60, 90], "{text}");
        assert!(read.warnings.contains(warning), "{text}: {read:?}");
        assert_eq!(read.warnings.is_empty(), warning.is_empty(), "{text}: {read:?}");
    }
}

#[test]
fn tenants_with_different_names_stay_apart() {
    let long = "x".repeat(70);
    let long_names = [format!("{long}1"), format!("{long}2")];
    let cases: [&[&str]; 5] = [
        &["Möller", "Müller", "开发", "研究"],
        &["team a", "team-a", "team.a", "team_a"],
        &["a@b.example", "a@b_example"],
        &["tenant", "физика", "химия"],
        &[&long_names[0], &long_names[1]],
    ];
    for names in cases {
        let report = simulate(SCENARIO, &jobs_of(names), "").unwrap().report;
        let mut reported: Vec<&str> =
            report.sites[0].wait_by_tenant.iter().map(|waits| waits.of.as_str()).collect();
        reported.sort_unstable();
        assert_eq!(reported, names);
    }
}

#[test]
fn tenants_that_differ_in_case_are_merged_with_a_note() {
    let simulated = simulate(SCENARIO, &jobs_of(&["lab", "Lab"]), "").unwrap();
    assert_eq!(simulated.report.sites[0].wait_by_tenant.len(), 1);
    assert_eq!(simulated.notes, "`Lab` and `lab` count as one tenant");
}

#[test]
fn a_quota_limits_only_the_tenant_that_it_names() {
    let cases = [
        ("Müller", ["Müller", "Müller", "Möller"]),
        ("team_a", ["team_a", "team_a", "team-a"]),
        ("team-a", ["Team_A", "Team_A", "other"]),
    ];
    for (name, tenants) in cases {
        let scenario =
            SCENARIO.replace("#SPEC", &format!("policy: {{quota: {{{name}: {{max: 1}}}}}}"));
        let simulated = simulate(&scenario, &jobs_of(&tenants), "").unwrap();
        let waits = &simulated.report.sites[0].wait_by_tenant;
        assert!(waits[0].jobs == 2 && waits[0].max_s >= Some(60), "{name}: {waits:?}");
        assert_eq!((waits[1].max_s, simulated.notes.as_str()), (Some(0), ""), "{name}");
    }
}

#[test]
fn prices_on_another_clock_are_refused() {
    let unix_jobs = JOBS.replace(",0,8,", ",1777593600,8,");
    let cases = [
        (JOBS, "1777593600,berlin,0.02,0\n1777636800,berlin,0.40,0\n"),
        (&unix_jobs, "0,berlin,0.02,0\n43200,berlin,0.40,0\n"),
    ];
    for (jobs, prices) in cases {
        let error = with_prices(jobs, prices).unwrap_err();
        assert!(
            error.contains("prices.csv: the prices of berlin and the jobs are more"),
            "{error}"
        );
    }
}

#[test]
fn prices_of_another_period_or_unit_are_noted() {
    let cases = [
        ("0,berlin,0.02,0.3\n18000,berlin,0.40,0.3\n", ""),
        ("1777593600,berlin,0.02,0.3\n", ""),
        ("864000,berlin,0.02,0.3\n867600,berlin,0.40,0.3\n", "do not overlap the jobs"),
        ("0,berlin,0.02,0.3\n1,berlin,0.40,0.3\n23,berlin,0.1,0.3\n", "cover less than half"),
        ("0,berlin,67.07,0.3\n18000,berlin,80.14,0.3\n", "divide prices per MWh by 1000"),
        ("0,berlin,0.02,380\n18000,berlin,0.40,410\n", "divide grams by 1000"),
    ];
    for (prices, note) in cases {
        let notes = with_prices(JOBS, prices).unwrap().notes;
        assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{prices}: {notes}");
    }
}

#[test]
fn a_restriction_without_a_value_is_refused() {
    let cases = [
        ("#SITE", "lend:\n      # - {to: berlin, gpus: 8}", "spec.sites[1].lend"),
        ("#SITE", "lend: ~", "spec.sites[1].lend"),
        ("#SITE", "lend:\n        - gpus: 8\n          to: # berlin", "spec.sites[1].lend[0].to"),
        ("#SITE", "lend: [{to: , gpus: 8}]", "spec.sites[1].lend[0].to"),
        ("#SITE", "gpuClass: # b200", "spec.sites[1].gpuClass"),
        ("#WORKLOAD", "only:\n      # - lab", "spec.workload[0].only"),
        ("#WORKLOAD", "only: []", "spec.workload[0].only"),
        ("#WORKLOAD", "gpusMax:", "spec.workload[0].gpusMax"),
        ("#WORKLOAD", "home: #giga", "spec.workload[0].home"),
        ("#SPEC", "policy:\n    spill: # false", "spec.policy.spill"),
        ("#SPEC", "policy:\n    quota:\n    # lab: {max: 1}", "spec.policy.quota"),
        ("#SPEC", "policy: {quota: {lab: {guaranteed: 8, max: }}}", "spec.policy.quota.lab.max"),
    ];
    for (place, text, key) in cases {
        let error = simulate(&SCENARIO.replace(place, text), JOBS, "").unwrap_err();
        assert!(error.starts_with(&format!("`{key}`: has no value")), "{text}: {error}");
        assert!(error.contains("what.yaml:"), "{error}");
    }
}

#[test]
fn an_explicit_null_or_an_empty_section_means_the_default() {
    for (place, text) in [("#WORKLOAD", "gpusMax: null"), ("#SPEC", "policy:\n  # spill: false")] {
        let report = simulate(&SCENARIO.replace(place, text), JOBS, "").unwrap().report;
        assert_eq!(report.sites[0].spilled_jobs, 1, "{text}");
    }
}

#[test]
fn a_rule_of_no_gpus_excludes_its_site_from_later_rules() {
    let scenario = SCENARIO.replace("#SITE", "lend: [{to: berlin, gpus: 0}, {gpus: 100%}]");
    assert_eq!(simulate(&scenario, JOBS, "").unwrap().report.sites[0].spilled_jobs, 0);
}

#[test]
fn a_lend_rule_without_effect_is_noted() {
    let typed_jobs = "submit_s,gpus,duration_s,gpu_type\n0,8,60,b200\n";
    let typed = SCENARIO.replace("gpusPerNode: 8}", "gpusPerNode: 8, gpuClass: b200}");
    let cases = [
        (
            "gpuClass: b20",
            "site giga lends GPUs of class `b20`, which no job of another site accepts",
        ),
        ("lend: [{gpus: 8}]", "site giga lends GPUs of no class"),
        ("lend: [{gpus: 8}, {to: berlin, gpus: 0}]", "`lend[1]` of site giga never applies"),
        ("lend: [{to: giga, gpus: 8}]", "it names the site itself"),
    ];
    for (text, note) in cases {
        let notes = simulate(&typed.replace("#SITE", text), typed_jobs, "").unwrap().notes;
        assert!(notes.contains(note), "{text}: {notes}");
    }
    let matching = typed.replace("#SITE", "gpuClass: NVIDIA B200");
    assert_eq!(simulate(&matching, typed_jobs, "").unwrap().notes, "");
    let with_class = typed.replace("#SITE", "lend: [{class: b20, gpus: 8}]");
    let error = simulate(&with_class, typed_jobs, "").unwrap_err();
    assert!(error.contains("lend[0].class`: is not a known field"), "{error}");
}

#[test]
fn shell_syntax_in_a_file_name_is_refused() {
    let cases = [
        (
            SCENARIO.replace("jobs.csv", "~/jobs.csv"),
            "`spec.workload[0].jobs`: `~` is not expanded",
        ),
        (
            SCENARIO.replace("#SPEC", "prices: $HOME/p.csv"),
            "`spec.prices`: `$HOME` is not expanded",
        ),
        (
            SCENARIO.replace("#SPEC", "html: out/${USER}.html"),
            "`spec.html`: `${USER}` is not expanded",
        ),
    ];
    for (scenario, message) in cases {
        let error = simulate(&scenario, JOBS, "").unwrap_err();
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn a_markdown_fence_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("jobs.csv");
    fs::write(&path, format!("```csv\n{JOBS}```\n")).unwrap();
    let error = read_jobs(&path, Needs::Times, &mut NoProgress).unwrap_err().to_string();
    assert!(error.contains("Markdown code fence"), "{error}");
}

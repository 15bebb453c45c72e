//! The commands and tables in `.ci`, and the rules for builds and mutants that keep the checks short.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::sources::root;

/// The limit for one part of `.ci/long`, and for all parts that a change of the cores selects.
const MINUTES_MAX: u32 = 40;
const MUTANTS_MAX: usize = 60;
const MUTANTS_PER_PROMISE_MAX: usize = 4;
/// The crates on which nearly every part depends.
const CORES: [&str; 6] = [
    "specs",
    "fabric/core",
    "federation/state",
    "federation/core",
    "gpu-agent/core",
    "chaos/scenario",
];
/// `.ci/run` runs the first, and Rust tests run the next three. The last needs Pyxis, which has no package.
const SUITES_WITHOUT_PART: [&str; 5] = ["python", "sessions", "usage", "memory", "slurm-pyxis"];

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The words of each row of a table in `.ci`.
fn rows(table: &str) -> Vec<Vec<String>> {
    let text = read(&format!(".ci/{table}"));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
}

/// The paths of all files below a folder of the repository, relative to its root.
fn files(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let path = entry.unwrap().path();
        let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
        if !path.is_dir() {
            found.push(name.to_owned());
        } else if !["target", "__pycache__", "node_modules"].iter().any(|it| path.ends_with(it)) {
            found.extend(files(name));
        }
    }
    found
}

fn all_files() -> Vec<String> {
    let folders = [
        ".cargo",
        ".ci",
        ".config",
        "chaos",
        "deploy",
        "fabric",
        "federation",
        "gpu-agent",
        "specs",
    ];
    let mut found: Vec<String> = folders.into_iter().flat_map(files).collect();
    found.extend(
        ["Cargo.lock", "Cargo.toml", "README.md", "clippy.toml", "deny.toml"].map(str::to_owned),
    );
    found
}

#[track_caller]
fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A repository with one commit, which has a copy of `.ci`.
struct Repository {
    folder: PathBuf,
}

impl Repository {
    fn new(name: &str) -> Self {
        let folder =
            Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        stdout(Command::new("cp").arg("-R").arg(root().join(".ci")).arg(&folder).output().unwrap());
        let repository = Self { folder };
        repository.write(".gitignore", "/target/\n");
        // These tests install nothing, also as root.
        repository.write(".ci/install", "#!/bin/sh\n");
        stdout(repository.run("git init --quiet --initial-branch main"));
        repository.commit();
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn commit(&self) {
        stdout(self.run(
            "git add --all && git -c user.name=test -c user.email=test@localhost commit -qm test",
        ));
    }

    /// Runs a script without the variables of the check that has started this test.
    fn run(&self, script: &str) -> Output {
        let mut command = Command::new("bash");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.args(["-c", script]).current_dir(&self.folder).process_group(0).output().unwrap()
    }

    /// The parts that `.ci/affected` selects, with their minutes.
    fn affected(&self, base: &str) -> BTreeMap<String, u32> {
        let output = self.run(&format!(".ci/affected --list {base}"));
        assert!(!String::from_utf8_lossy(&output.stderr).contains("warning"), "{output:?}");
        let mut parts = BTreeMap::new();
        for line in stdout(output).lines() {
            if let [minutes, "min", part] = line.split_whitespace().collect::<Vec<_>>()[..] {
                parts.insert(part.to_owned(), minutes.parse().unwrap());
            }
        }
        parts
    }
}

impl Drop for Repository {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// The parts that a change of all these files selects. A file without a row fails the test.
fn parts_for(test: &str, files: &[String]) -> BTreeMap<String, u32> {
    let repository = Repository::new(test);
    for file in files {
        let original = fs::read_to_string(repository.folder.join(file)).unwrap_or_default();
        repository.write(file, &format!("{original}\n"));
    }
    repository.affected("HEAD")
}

#[test]
fn every_file_has_a_row_and_every_part_is_selected_by_one() {
    let selected: BTreeSet<String> = parts_for("all", &all_files()).into_keys().collect();
    let parts: BTreeSet<String> = rows("parts").into_iter().map(|row| row[0].clone()).collect();
    let missing: Vec<&String> = parts.difference(&selected).collect();
    assert!(missing.is_empty(), "no row of .ci/affected-paths selects {missing:?}");
}

#[test]
fn every_row_of_paths_matches_a_file() {
    let repository = Repository::new("rows");
    repository.write("files", &all_files().join("\n"));
    for row in rows("affected-paths") {
        repository.write("pattern", &row[0]);
        let is_used = repository.run("grep -Eqf pattern files").status.success();
        assert!(is_used, "`{}` in .ci/affected-paths matches no file", row[0]);
    }
}

#[test]
fn every_part_is_within_its_time_limit() {
    for row in rows("parts") {
        assert!(row[1].parse::<u32>().unwrap() <= MINUTES_MAX, "split the part {}", row[0]);
    }
}

#[test]
fn a_change_of_all_cores_selects_parts_within_the_time_limit() {
    let mut changed: Vec<String> = CORES.into_iter().flat_map(files).collect();
    changed
        .retain(|file| !file.starts_with("specs/manual/") && !file.starts_with("specs/examples/"));
    let parts = parts_for("cores", &changed);
    assert!((1..=MINUTES_MAX).contains(&parts.values().sum()), "{parts:?}");
}

#[test]
fn every_suite_is_in_exactly_one_part() {
    let listing = stdout(Command::new(root().join("federation/e2e/run")).output().unwrap());
    let table = listing.split_once("NEEDS\n").unwrap().1;
    let parts = rows("parts");
    for suite in table.lines().filter_map(|line| line.split(' ').next()) {
        let is_exempt = suite.starts_with("bench-")
            || suite == "screenshot"
            || SUITES_WITHOUT_PART.contains(&suite);
        let runs = parts
            .iter()
            .filter(|row| row[3].starts_with("run_") && row[4..].iter().any(|it| it == suite));
        assert_eq!(
            runs.count(),
            usize::from(!is_exempt),
            "the parts of .ci/parts that run {suite}"
        );
    }
}

#[test]
fn commits_renames_and_new_files_select_their_parts() {
    let repository = Repository::new("changes");
    repository.write(".ci/parts", "a 1 - true\nb-x 2 - true\nb-y 3 - true\nc 4 - true\n");
    repository.write(".ci/affected-paths", "^src/ a\n^src/b/ b\n^new/ c\n[.]md$ -\n");
    repository.write("src/b/old", "text");
    repository.commit();
    let names = |base| repository.affected(base).into_keys().collect::<Vec<_>>();
    stdout(repository.run("git checkout --quiet -b topic"));
    repository.write("src/b/notes.md", "");
    assert!(names("").is_empty(), "the last row that matches counts");
    repository.write("new/\"größe\" 1", "");
    assert_eq!(names(""), ["c"]);
    stdout(repository.run("git mv src/b/old src/moved"));
    repository.commit();
    assert_eq!(names(""), ["a", "b-x", "b-y", "c"]);
    assert!(names("HEAD").is_empty());

    let refused = repository.run(".ci/affected no-such-branch");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
}

#[test]
fn an_interrupted_or_failed_run_continues_until_a_source_changes() {
    let repository = Repository::new("resume");
    let parts =
        ["a", "b", "c"].map(|name| format!("{name} 1 - resumable_step {name} bash step {name}\n"));
    repository.write(".ci/parts", &parts.concat());
    repository.write("step", "printf $1 >>target/ran; [[ ! -e target/$1 ]] || . target/$1");
    let run = |command: &str| {
        repository.write("target/ran", "");
        let code = repository.run(command).status.code().unwrap();
        format!("{} {code}", fs::read_to_string(repository.folder.join("target/ran")).unwrap())
    };

    repository.write("target/b", "kill -TERM 0");
    assert_eq!(run(".ci/long"), "ab 143");
    repository.write("target/b", "false");
    assert_eq!(run(".ci/long"), "bc 1");
    assert_eq!(run(".ci/long"), "b 1");
    repository.write("target/b", ". .ci/steps.sh && step nested false");
    assert_eq!(run(".ci/long"), "b 1");
    assert_eq!(run(".ci/long"), "b 1", "a failure in a command that it calls has not passed");
    assert_eq!(run(".ci/long --restart"), "abc 1");
    repository.write("source", "changed");
    assert_eq!(run(".ci/long"), "abc 1");
    repository.commit();
    assert_eq!(run(".ci/long"), "b 1", "a commit changes no source");
    assert_eq!(run("SEED=7 .ci/long"), "abc 1");
    repository.write("target/a", "printf edited >source");
    assert_eq!(run(".ci/long --restart"), "abc 1");
    repository.write("target/a", "true");
    repository.write("source", "changed");
    assert_eq!(run(".ci/long"), "abc 1", "these steps have passed only with other sources");
    repository.write("target/b", "true");
    assert_eq!(run(".ci/long"), "b 0");
    assert_eq!(run(".ci/long"), "abc 0", "a complete run leaves no record");
}

#[test]
fn a_summary_lists_the_twenty_most_expensive_tests() {
    let repository = Repository::new("summary");
    repository.write(".ci/parts", "a 1 - resumable_step a bash step\n");
    repository.write(
        "step",
        r#"for n in {1..30}; do printf '%s.1\ttest-%s\n' $n $n; done >>"$SPILLWAY_DURATIONS""#,
    );
    let summary = stdout(repository.run(".ci/long"));
    let listed: Vec<&str> =
        summary.lines().filter_map(|line| line.split(" s  test-").nth(1)).collect();
    assert_eq!(listed, (11..=30).rev().map(|it| it.to_string()).collect::<Vec<_>>());
}

/// The crates of a build with their features. `edges` selects the kinds of dependencies.
fn features(edges: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--prefix=none", "--format={p} {f}", "--edges", edges]);
    let crates = stdout(tree.current_dir(root()).output().unwrap());
    crates.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_reuse_the_build_of_cargo_build() {
    let manifest = read("Cargo.toml");
    assert!(!manifest.contains("[profile.test") && !manifest.contains("default-members"));
    let with_tests = features("normal,build,dev");
    let rebuilt: Vec<String> = features("normal,build").difference(&with_tests).cloned().collect();
    assert!(rebuilt.is_empty(), "a dependency of tests changes the features of {rebuilt:#?}");
}

/// `.ci/long installation` runs `cargo build`, whose release differs only in its profile, and the
/// README's `cargo install`. It would not notice that another command stops working.
#[test]
fn the_manual_names_only_build_commands_that_are_checked() {
    for page in all_files().iter().filter(|file| file.ends_with(".md")) {
        for rest in read(page).split("cargo build").skip(1) {
            let options = rest.split(['`', '&', '#', '\n']).next().unwrap().trim();
            assert!(["", "--release"].contains(&options), "{page}: cargo build {options}");
        }
    }
}

#[test]
fn each_promise_has_a_few_mutants() {
    let concepts = read("specs/manual/concepts.md");
    let table =
        concepts.split_once("## Promises").unwrap().1.split_once("### Exceptions").unwrap().0;
    let promises = table.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let mut counts: BTreeMap<&str, usize> =
        promises.filter(|it| it.starts_with(['S', 'L'])).map(|it| (it, 0)).collect();
    for patch in files("chaos/mutants").iter().filter(|file| file.ends_with(".patch")) {
        let text = read(patch);
        let promise = text.lines().find_map(|line| line.strip_prefix("# Promise: "));
        let count = promise.and_then(|it| counts.get_mut(it));
        *count.unwrap_or_else(|| panic!("{patch} names no promise of concepts.md")) += 1;
    }
    assert!(
        counts.values().all(|count| (1..=MUTANTS_PER_PROMISE_MAX).contains(count)),
        "{counts:?}"
    );
    assert!(counts.values().sum::<usize>() <= MUTANTS_MAX, "{counts:?}");
}

//! `chaos mutants`: builds the programs with one known bug at a time, which a scenario must find.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, bail};

use crate::report;

/// The folder of the list, relative to the source root.
const FOLDER: &str = "chaos/mutants";
const LIST: &str = "processes.txt";
/// Without `--package`, cargo selects the features of `cargo build`, and so reuses that build.
const BUILD: [&str; 5] = ["build", "--quiet", "--locked", "--bin=federation", "--bin=gpu-agent"];
/// A later seed may find a bug that the first one misses.
const SEEDS: [&str; 3] = ["0", "1", "2"];

#[derive(Debug, clap::Args)]
pub(crate) struct MutantArgs {
    /// Only these; all if none is named
    names: Vec<String>,
    /// The source of Spillway
    #[arg(long, value_name = "DIR", default_value = ".")]
    source: PathBuf,
    /// Only one, chosen by a number
    #[arg(long, value_name = "NUMBER", conflicts_with = "names")]
    nth: Option<usize>,
}

/// A known bug, and the scenario that must find it.
struct Mutant {
    name: String,
    scenario: String,
}

fn list(folder: &Path) -> anyhow::Result<Vec<Mutant>> {
    let path = folder.join(LIST);
    let text = fs::read_to_string(&path).with_context(|| {
        format!("cannot read {}: --source says where the source of Spillway is", path.display())
    })?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let pairs = lines.filter_map(|line| line.split_once(' '));
    Ok(pairs
        .map(|(name, scenario)| Mutant { name: name.into(), scenario: scenario.into() })
        .collect())
}

fn run(command: &mut Command, what: &str) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot {what}"))?;
    if !output.status.success() {
        bail!("cannot {what}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Builds in a mount namespace, with overlays on the source and the build output. Little is
/// rebuilt, and no trace of the bug remains, however the build ends.
const BUILD_ON_LAYERS: &str = r#"
set -e
layer() { # folder, name
    mkdir -p "$LAYERS/$2.changes" "$LAYERS/$2.work" "$1"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$LAYERS/$2.changes,workdir=$LAYERS/$2.work" "$1"
}
layer "$SOURCE" source
case "$CARGO_TARGET_DIR" in
"$SOURCE"/*) ;;
*) layer "$CARGO_TARGET_DIR" target ;;
esac
cd "$SOURCE"
patch -p1 --batch --silent -F0 --forward <"$PATCH"
cargo "$@"
cp "$CARGO_TARGET_DIR"/debug/federation "$CARGO_TARGET_DIR"/debug/gpu-agent "$PROGRAMS"
"#;

/// Builds each mutant and runs its scenario. Exits with 1 if a bug is not found.
pub(crate) fn check(args: &MutantArgs) -> anyhow::Result<ExitCode> {
    let source = args.source.canonicalize()?;
    let folder = source.join(FOLDER);
    let mut mutants = list(&folder)?;
    if let Some(nth) = args.nth {
        let nth = nth.checked_rem(mutants.len()).unwrap_or_default();
        mutants = mutants.into_iter().skip(nth).take(1).collect();
    }
    if let Some(unknown) = args.names.iter().find(|name| mutants.iter().all(|it| it.name != **name))
    {
        bail!("{FOLDER}/{LIST} has no `{unknown}`");
    }
    mutants.retain(|it| args.names.is_empty() || args.names.contains(&it.name));
    if !rustix::process::geteuid().is_root() {
        bail!("known bugs are built on a layer of their own, and only root may make one: use sudo");
    }
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
    let target = source.join(target);
    let mut missed = 0;
    for mutant in &mutants {
        let is_found = try_one(mutant, &folder, &source, &target)?;
        let result = if is_found { "found" } else { "NOT FOUND" };
        report::line(&format!("{:<40} {:<24} {result}", mutant.name, mutant.scenario))?;
        missed += usize::from(!is_found);
    }
    report::line(&format!(
        "{} of {} known bugs were found",
        mutants.len() - missed,
        mutants.len()
    ))?;
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn try_one(mutant: &Mutant, folder: &Path, source: &Path, target: &Path) -> anyhow::Result<bool> {
    report::progress(&format!("{}: building", mutant.name));
    let programs = tempfile::tempdir()?;
    let layers = tempfile::tempdir()?;
    let mut build = Command::new("unshare");
    build.args(["--mount", "--propagation", "private", "/bin/sh", "-c", BUILD_ON_LAYERS, "build"]);
    build.args(BUILD).env("SOURCE", source).env("CARGO_TARGET_DIR", target);
    build.env("LAYERS", layers.path()).env("PROGRAMS", programs.path());
    build.env("PATCH", folder.join(format!("{}.patch", mutant.name)));
    run(&mut build, &format!("build {}", mutant.name))?;
    drop(layers);
    for seed in SEEDS {
        report::progress(&format!("{}: {} --seed {seed}", mutant.name, mutant.scenario));
        let mut chaos = Command::new(env::current_exe()?);
        chaos.args(["run", &mutant.scenario, "--seed", seed, "--bin"]).arg(programs.path());
        let ended = chaos.stdout(Stdio::null()).stderr(Stdio::null()).status()?;
        if ended.code() == Some(report::BROKEN.into()) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_known_bug_has_its_patch_and_its_scenario() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../mutants");
        let mutants = list(&folder).unwrap();
        assert!(!mutants.is_empty());
        for it in &mutants {
            assert!(folder.join(format!("{}.patch", it.name)).is_file(), "{}", it.name);
            assert!(crate::builtin_scenarios::find(&it.scenario).is_ok(), "{}", it.scenario);
        }
    }
}

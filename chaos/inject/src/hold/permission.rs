//! Whether this machine allows faults.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
use serde::Deserialize;
use specs::jobfile::{Format, read_settings};

const FILE: &str = "/etc/spillway/chaos.toml";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChaosSettings {
    /// Whether faults may be injected on this machine.
    allow: bool,
}

/// An error if the site's configuration does not allow faults on this machine.
pub(super) fn check() -> anyhow::Result<()> {
    check_file(Path::new(FILE))
}

fn check_file(file: &Path) -> anyhow::Result<()> {
    let name = file.display().to_string();
    let text = match fs::read_to_string(file) {
        Err(why) if why.kind() == ErrorKind::NotFound => {
            bail!("this machine allows no faults: write `allow = true` into {name}")
        }
        read => read.with_context(|| format!("cannot read {name}"))?,
    };
    let settings: ChaosSettings = read_settings(&text, Format::of(&name), &name)
        .map_err(|error| anyhow::anyhow!("{error}"))?;
    if !settings.allow {
        bail!("this machine allows no faults: {name} says `allow = false`");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_need_explicit_permission() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("chaos.toml");
        assert!(refusal(&file).contains("write `allow = true`"));
        fs::write(&file, "allow = false\n").unwrap();
        assert!(refusal(&file).contains("allows no faults"));
        fs::write(&file, "alow = true\n").unwrap();
        assert!(refusal(&file).contains("alow"));
        fs::write(&file, "allow = true\n").unwrap();
        check_file(&file).unwrap();
    }

    fn refusal(file: &Path) -> String {
        format!("{:#}", check_file(file).unwrap_err())
    }
}

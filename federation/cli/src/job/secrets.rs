//! `--secret`, and the suggestion to use it.

use specs::job::JobSpec;
use specs::job::secrets::SecretUse;
use specs::jobfile::{JobFileError, Path, RawSecret, RawSecretUse, RawSpec, is_shell_identifier};

use crate::output::note;

/// Endings of the names of variables that usually hold a secret.
const SECRET_ENDINGS: &[&str] = &[
    "_TOKEN",
    "SECRET",
    "PASSWORD",
    "PASSWD",
    "PASSPHRASE",
    "_PASS",
    "APIKEY",
    "API_KEY",
    "ACCESS_KEY",
    "ACCOUNT_KEY",
    "PRIVATE_KEY",
    "SECRET_KEY",
    "CREDENTIALS",
    "CONNECTION_STRING",
];
/// Endings of the settings of tokenizers.
const HARMLESS_ENDINGS: &[&str] =
    &["_BOS_TOKEN", "_EOS_TOKEN", "_PAD_TOKEN", "_UNK_TOKEN", "_PER_TOKEN"];

/// Adds the value of one `--secret`. It replaces the job's variable or secret file of that name.
pub(super) fn add(spec: &mut RawSpec, flag: &str) -> Result<(), JobFileError> {
    let mut parts = flag.split(',');
    let mut entry =
        RawSecretUse { name: parts.next().unwrap_or_default().into(), env: None, file: None };
    for part in parts {
        match part.split_once('=') {
            Some(("env", variable)) if entry.env.is_none() => entry.env = Some(variable.into()),
            Some(("file", file)) if entry.file.is_none() => entry.file = Some(file.into()),
            Some(_) | None => {
                let reason = "write it as NAME[,env=VARIABLE][,file=FILE]";
                return Err(JobFileError::new(Path::of("spec.secrets"), reason)
                    .with_hint("repeat the flag for each secret"));
            }
        }
    }
    let entry = RawSecret::Table(entry).expanded();
    if let Some(variable) = &entry.env {
        spec.run.env.remove(variable);
        spec.secrets.retain(|other| other.expanded().env != entry.env);
    }
    if entry.file.is_some() {
        spec.secrets.retain(|other| other.expanded().file != entry.file);
    }
    spec.secrets.push(RawSecret::Table(entry));
    Ok(())
}

/// The job's secrets as the values of `--secret`.
pub(super) fn describe(spec: &JobSpec) -> String {
    let entries = spec.secrets.all.iter().map(|SecretUse { name, variable, file }| {
        let variable = variable.iter().filter(|it| *it != name.as_str() || file.is_some());
        let variable = variable.map(|it| format!(",env={it}"));
        let options: String = variable.chain(file.iter().map(|it| format!(",file={it}"))).collect();
        format!("{name}{options}")
    });
    entries.collect::<Vec<_>>().join(" ")
}

/// Warns about plain variables whose names suggest a secret.
pub(super) fn suggest(spec: &JobSpec) {
    let suspects = spec.env.iter().filter(|(name, value)| looks_secret(name, value));
    let names: Vec<&str> = suspects.map(|(name, _)| name.as_str()).collect();
    let Some(first) = names.first() else { return };
    let account = spec.account.as_ref().map(|it| format!(" --account {it}")).unwrap_or_default();
    note(&format!(
        "warning: the site's log and backups keep variables in plain text: {}",
        names.join(", ")
    ));
    note(&format!(
        "  hint: for a secret, run `federation secret set {first}{account}` and use `--secret {first}`"
    ));
}

fn looks_secret(name: &str, value: &str) -> bool {
    let words = format!("_{}", name.to_ascii_uppercase());
    let is_switch =
        matches!(value.to_ascii_lowercase().as_str(), "" | "0" | "1" | "true" | "false");
    let is_path = words.ends_with("CREDENTIALS") && value.starts_with(['/', '.']);
    is_shell_identifier(name)
        && !is_switch
        && !is_path
        && SECRET_ENDINGS.iter().any(|ending| words.ends_with(ending))
        && !HARMLESS_ENDINGS.iter().any(|ending| words.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_look_secret_and_settings_do_not() {
        for name in ["HF_TOKEN", "token", "WANDB_API_KEY", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD"] {
            assert!(looks_secret(name, "example"), "{name}");
        }
        for name in ["MAX_TOKENS", "TOKENIZERS_PARALLELISM", "EOS_TOKEN", "HF_TOKEN_PATH", "BYPASS"]
        {
            assert!(!looks_secret(name, "example"), "{name}");
        }
        assert!(!looks_secret("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1"));
        assert!(!looks_secret("GOOGLE_APPLICATION_CREDENTIALS", "/etc/key.json"));
    }
}

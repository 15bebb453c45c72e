//! The warning about secrets in plain variables.

use federation_slurm::script::Problem;
use specs::job::JobSpec;
use specs::jobfile::is_shell_identifier;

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

/// Warns about plain variables whose names suggest a secret.
pub fn plain_secrets(spec: &JobSpec) -> Option<Problem> {
    let suspects = spec.env.iter().filter(|(name, value)| looks_secret(name, value));
    let names: Vec<&str> = suspects.map(|(name, _)| name.as_str()).collect();
    let first = names.first()?;
    let account = spec.account.as_ref().map(|it| format!(" --account {it}")).unwrap_or_default();
    Some(Problem {
        line: None,
        message: format!(
            "the site's log and backups keep variables in plain text: {}",
            names.join(", ")
        ),
        hint: format!(
            "for a secret, run `federation secret set {first}{account}` and use `--secret {first}`"
        ),
    })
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

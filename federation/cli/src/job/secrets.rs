//! The flag `--secret`.

use specs::job::JobSpec;
use specs::job::secrets::SecretUse;
use specs::jobfile::{JobFileError, Path, RawSecret, RawSecretUse, RawSpec};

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
    let named = spec.secrets.all.iter().filter(|it| it.variable.is_some() || it.file.is_some());
    let entries = named.map(|SecretUse { name, variable, file }| {
        let variable = variable.iter().filter(|it| *it != name.as_str() || file.is_some());
        let variable = variable.map(|it| format!(",env={it}"));
        let options: String = variable.chain(file.iter().map(|it| format!(",file={it}"))).collect();
        format!("{name}{options}")
    });
    entries.collect::<Vec<_>>().join(" ")
}

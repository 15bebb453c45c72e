//! `federation slurm-commands`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{env, fs, io};

use federation_slurm::commands;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::fault::FaultCode;

/// `srun` works only in a job, but submitit detects Slurm by it.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    commands::NAMES.into_iter().chain(["srun"])
}

pub(crate) fn install(dir: &Path) -> Outcome<()> {
    let program = env::current_exe()
        .map_err(|error| Failure::internal(format!("cannot find this program: {error}")))?;
    let taken: Vec<&str> = names().filter(|name| is_foreign(&dir.join(name), &program)).collect();
    if !taken.is_empty() {
        let message =
            format!("{} already has {}; nothing was installed", dir.display(), taken.join(", "));
        return Err(Failure::new(FaultCode::Conflict, message).with_hint("name another directory"));
    }
    let created = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
    let dir = created.map_err(|error| Failure::file("create", dir, &error))?;
    for path in names().map(|name| dir.join(name)) {
        link(&path, &program).map_err(|error| Failure::file("create", &path, &error))?;
    }
    note(&format!("installed {} in {}", names().collect::<Vec<_>>().join(", "), dir.display()));
    describe_path(&dir, &program);
    Ok(())
}

/// True if something other than a link to a `federation` program has that path.
fn is_foreign(path: &Path, program: &Path) -> bool {
    match fs::read_link(path) {
        Ok(target) => target != program && !target.ends_with("federation"),
        Err(_) => path.exists(),
    }
}

fn link(path: &Path, program: &Path) -> io::Result<()> {
    match fs::read_link(path) {
        Ok(target) if target == program => return Ok(()),
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    symlink(program, path)
}

/// Says which `sbatch` the user's shell finds.
fn describe_path(dir: &Path, program: &Path) {
    let folders: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    let own = folders.iter().position(|folder| folder.canonicalize().is_ok_and(|it| it == dir));
    if own.is_none() {
        note(&format!("use them with: export PATH=\"{}:$PATH\"", dir.display()));
    }
    let Some(real) = folders.iter().position(|it| is_foreign(&it.join("sbatch"), program)) else {
        return;
    };
    let effect = match own {
        None => "would then shadow",
        Some(own) if own < real => "shadow",
        Some(_) => "are shadowed by",
    };
    note(&format!("warning: the links {effect} Slurm's commands in {}", folders[real].display()));
}

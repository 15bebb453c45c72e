//! Warnings about a setup step that is written for a shell that the tasks would share.

use specs::job::JobSpec;

use super::{Program, Warning, programs, programs_of};

/// A command with one of these texts probably selects its environment itself.
const SELECTORS: [&str; 5] = ["activate", "PATH=", "uv run", "conda run", "mamba run"];

pub(super) fn find(spec: &JobSpec) -> Vec<Warning> {
    let Some(step) = &spec.setup else { return Vec::new() };
    let programs = programs::find(&step.command);
    let mut warnings = Vec::from_iter(programs.first().and_then(script_without_path));
    if step.script().is_some() && programs.iter().any(|it| it.name == "source") {
        warnings.push(Warning {
            problem: "`/bin/sh` runs the setup step, and may not have `source`".into(),
            fix: "write `.` instead, or begin the step with a line `#!/bin/bash -e`".into(),
        });
    }
    if programs.iter().any(|it| it.subcommand().ends_with("activate")) && !selects_programs(spec) {
        warnings.push(Warning {
            problem: "the tasks do not get the environment that the setup step activates".into(),
            fix: "activate it in the job's command too, or write a path such as `.venv/bin/python`"
                .into(),
        });
    }
    warnings
}

fn script_without_path(program: &Program) -> Option<Warning> {
    let name = program.start.first().filter(|it| it.ends_with(".sh") && !it.contains('/'))?;
    Some(Warning {
        problem: format!("the setup step looks for `{name}` only in PATH"),
        fix: format!("write `sh -e {name}` for an uploaded file"),
    })
}

fn selects_programs(spec: &JobSpec) -> bool {
    let text = spec.command.join(" ");
    spec.env.contains_key("PATH")
        || SELECTORS.iter().any(|it| text.contains(it))
        || programs_of(spec).iter().any(|it| it.is_script() || it.start.concat().contains("bin/"))
}

#[cfg(test)]
mod tests {
    use specs::job::setup::SetupStep;

    use super::*;

    #[test]
    fn only_steps_that_would_not_work_get_warnings() {
        for (step, command, count) in [
            ("sh setup.sh", "python a.py", 0),
            ("./setup.sh", "python a.py", 0),
            ("setup.sh", "python a.py", 1),
            ("uv venv; source .venv/bin/activate", "torchrun a.py", 2),
            ("conda activate ml", "python a.py", 1),
            (". .venv/bin/activate", ".venv/bin/python a.py", 0),
            (". .venv/bin/activate", "uv run a.py", 0),
        ] {
            let mut spec = JobSpec::sample();
            spec.setup = Some(Box::new(SetupStep::of_script(step)));
            spec.command = command.split(' ').map(String::from).collect();
            assert_eq!(find(&spec).len(), count, "{step}; {command}");
        }
    }
}

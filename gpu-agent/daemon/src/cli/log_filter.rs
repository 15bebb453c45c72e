//! The filter of the agent's log, from `RUST_LOG`.

use tracing_subscriber::filter::Targets;

const PROGRAM: &str = "gpu_agent_daemon";
/// Released names of its modules, each with a module that has some of its content.
const ALIASES: &[(&str, &str)] = &[
    ("::attempt", "gpu_agent_attempts"),
    ("::attempt", "gpu_agent_attempts::cache"),
    ("::attempt", "gpu_agent_attempts::isolation"),
    ("::attempt", "gpu_agent_attempts::kubernetes"),
    ("::attempt", "gpu_agent_attempts::lifecycle"),
    ("::attempt", "gpu_agent_attempts::slurm"),
    ("::attempt", "gpu_agent_attempts::system"),
    ("::attempt", "gpu_agent_attempts::task"),
    ("::attempt::engine", "gpu_agent_attempts::lifecycle::supervisors"),
    ("::data_dir", "gpu_agent_machine::data_dir"),
    ("::data_dir::other_agents", "gpu_agent_daemon::other_agents"),
    ("::data_dir::registration", "gpu_agent_daemon::node::registration"),
    ("::engines", "gpu_agent_engines"),
    ("::gpu", "gpu_agent_gpu"),
    ("::output", "gpu_agent_attempts::output"),
    ("::remote_shell", "gpu_agent_attempts::remote_shell"),
    ("::remote_shell", "gpu_agent_attempts::slurm"),
    ("::session", "gpu_agent_attempts::session"),
];
/// The names of all the agent's crates begin with this.
const ALL_CRATES: &str = "gpu_agent";

/// `gpu_agent_daemon` selects all crates of the agent. None if the text is no filter.
pub(crate) fn parse(text: &str) -> Option<Targets> {
    let given: Targets = text.parse().ok()?;
    let mut filter = given.clone();
    for (target, level) in &given {
        let Some(module) = target.strip_prefix(PROGRAM) else { continue };
        if module.is_empty() {
            filter = filter.with_target(ALL_CRATES, level);
        }
        for (alias, name) in ALIASES {
            let Some(rest) = module.strip_prefix(alias) else { continue };
            filter = filter.with_target(format!("{name}{rest}"), level);
        }
    }
    Some(filter)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn released_names_select_the_modules_of_other_crates() {
        let filter =
            parse("warn,gpu_agent_daemon=info,gpu_agent_daemon::gpu::health=debug").unwrap();
        assert!(filter.would_enable("gpu_agent_attempts::supervisor", &Level::INFO));
        assert!(filter.would_enable("gpu_agent_gpu::health::proof", &Level::DEBUG));
        assert!(!filter.would_enable("gpu_agent_gpu::inventory", &Level::DEBUG));
        assert!(!filter.would_enable("fabric_quic::pool", &Level::INFO));
        let filter = parse("gpu_agent_daemon::attempt::adopt=info").unwrap();
        assert!(filter.would_enable("gpu_agent_attempts::lifecycle::adopt", &Level::INFO));
    }
}

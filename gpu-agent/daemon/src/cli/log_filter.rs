//! The filter of the agent's log, from `RUST_LOG`.

use tracing_subscriber::filter::Targets;

/// Released names of modules, each with the name under which it logs.
const ALIASES: [(&str, &str); 7] = [
    ("gpu_agent_daemon::attempt", "gpu_agent_attempts"),
    ("gpu_agent_daemon::data_dir", "gpu_agent_machine::data_dir"),
    ("gpu_agent_daemon::engines", "gpu_agent_engines"),
    ("gpu_agent_daemon::gpu", "gpu_agent_gpu"),
    ("gpu_agent_daemon::output", "gpu_agent_attempts::output"),
    ("gpu_agent_daemon::remote_shell", "gpu_agent_attempts::remote_shell"),
    ("gpu_agent_daemon::session", "gpu_agent_attempts::session"),
];
const PROGRAM: &str = "gpu_agent_daemon";
/// The names of all the agent's crates begin with this.
const ALL_CRATES: &str = "gpu_agent";

/// `gpu_agent_daemon` selects all crates of the agent. None if the text is no filter.
pub(crate) fn parse(text: &str) -> Option<Targets> {
    let given: Targets = text.parse().ok()?;
    let mut filter = given.clone();
    for (target, level) in &given {
        if target == PROGRAM {
            filter = filter.with_target(ALL_CRATES, level);
        }
        for (alias, name) in ALIASES {
            let Some(rest) = target.strip_prefix(alias) else { continue };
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
    }
}

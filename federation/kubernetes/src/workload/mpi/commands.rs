//! Recognizes the commands that only serve sshd or wait for it. The remote shell replaces them.

use super::shell::{self, ShellCommand};

/// A worker that sleeps this long only keeps its pod alive.
const IDLE_SECONDS: f64 = 3_600.0;
/// Programs that scripts use to configure sshd.
const FILE_PROGRAMS: &[&str] =
    &["cat", "chmod", "chown", "cp", "echo", "ln", "mkdir", "printf", "sed", "ssh-keygen", "touch"];
const SSHD_FILES: &[&str] = &["run/sshd", "sshd_config", "ssh_host_", "authorized_keys"];
/// Commands that have no effect outside their shell.
const BUILTINS: &[&str] = &[":", "exit", "set", "trap", "true", "wait"];
/// Further commands of a script that polls the workers.
const POLLING_PROGRAMS: &[&str] = &[
    "",
    "[",
    "[[",
    "awk",
    "break",
    "cat",
    "continue",
    "cut",
    "date",
    "dig",
    "false",
    "for",
    "getent",
    "grep",
    "host",
    "local",
    "nc",
    "nslookup",
    "ping",
    "printf",
    "read",
    "return",
    "ssh-keyscan",
    "test",
    "wc",
];
/// Programs that start ranks on the workers.
const LAUNCHERS: &[&str] = &["deepspeed", "horovodrun", "mpiexec", "mpiexec.hydra", "mpirun"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It keeps the pod alive.
    Idle,
    /// It is the `wait` of `sleep infinity & wait`.
    IdleWait,
    /// It configures sshd, or starts it in the background.
    Sshd,
    Builtin,
    Work,
}

/// The workers' command up to the point at which it waits for the launcher; empty if it does nothing
/// else. None if it has no such point.
pub(super) fn worker_setup(words: &[String]) -> Option<Vec<String>> {
    let commands = shell::commands(words);
    let purposes = worker_purposes(&commands);
    if !purposes.contains(&Purpose::Work) {
        return Some(Vec::new());
    }
    if !purposes.contains(&Purpose::Idle) && !purposes.contains(&Purpose::IdleWait) {
        return None;
    }
    let replacements = purposes.iter().map(|purpose| match purpose {
        // `exit` would run the script's trap, which may undo the setup.
        Purpose::Idle => Some("exec true"),
        Purpose::IdleWait => Some("{ wait $! || exit; exec true; }"),
        Purpose::Sshd => Some(":"),
        Purpose::Builtin | Purpose::Work => None,
    });
    Some(replace(words, &commands, replacements))
}

/// The launcher's command without its own sshd, which would lack keys.
pub(super) fn without_sshd(words: &[String]) -> Vec<String> {
    let commands = shell::commands(words);
    let replacements = commands.iter().map(|command| {
        let is_server = command.program == "sshd" && command.is_in_background();
        (is_server || purpose(command) == Purpose::Sshd).then_some(":")
    });
    replace(words, &commands, replacements)
}

/// True for a command that only sleeps, or polls the workers.
pub(super) fn only_waits(words: &[String]) -> bool {
    let names_workers = words.iter().any(|it| it.contains("/etc/mpi") || it.contains("-worker"));
    only_pauses(words, names_workers)
}

/// True for a command that only sleeps or, if `may_poll`, polls other hosts.
pub(crate) fn only_pauses(words: &[String], may_poll: bool) -> bool {
    shell::commands(words).iter().all(|command| {
        let is_pause = ["echo", "sleep"].contains(&command.program);
        let is_known = is_pause || BUILTINS.contains(&command.program);
        !writes_file(command) && (is_known || (may_poll && polls(command)))
    })
}

/// True for a command that polls a file, or a host that is not a pod. A variable may name a pod.
pub(crate) fn polls_others(words: &[String], names_pod: impl Fn(&str) -> bool) -> bool {
    shell::commands(words).iter().any(|command| {
        let mut arguments = command.arguments.iter();
        match command.program {
            "[" | "[[" | "test" | "cat" | "grep" => {
                (command.program != "grep" && command.has_argument(&["-d", "-e", "-f", "-s"]))
                    || arguments.any(|it| it.starts_with('/') && *it != "/dev/null")
            }
            "dig" | "getent" | "host" | "nc" | "nslookup" | "ping" => {
                !arguments.any(|it| it.contains('$') || names_pod(it))
            }
            _ => false,
        }
    })
}

/// True for a command that probes a port of sshd by other means than `ssh`.
pub(super) fn probes_sshd(words: &[String]) -> bool {
    shell::commands(words).iter().any(|command| {
        ["nc", "ncat", "netcat"].contains(&command.program) && command.has_argument(&["22", "2222"])
    })
}

/// True for a command with a lookup that bypasses `/etc/hosts`.
pub(super) fn queries_dns(words: &[String]) -> bool {
    shell::commands(words).iter().any(|it| ["dig", "host", "nslookup"].contains(&it.program))
}

pub(super) fn calls_launcher(words: &[String]) -> bool {
    shell::commands(words).iter().any(|command| LAUNCHERS.contains(&command.program))
}

/// True if the command gives its own value of a variable to the ranks.
pub(super) fn exports(words: &[String], name: &str) -> bool {
    shell::commands(words).iter().any(|command| {
        let mut exported = command.arguments.windows(2).filter(|pair| pair[0] == "-x");
        command.program == "horovodrun" || exported.any(|it| it[1].split('=').next() == Some(name))
    })
}

fn worker_purposes(commands: &[ShellCommand<'_>]) -> Vec<Purpose> {
    let mut purposes: Vec<Purpose> = commands.iter().map(purpose).collect();
    // A short `sleep` keeps a pod alive if it is all that a final loop or the whole command does.
    if let Some(last) = purposes.iter().rposition(|purpose| *purpose != Purpose::Builtin)
        && commands[last].program == "sleep"
    {
        let is_loop = commands[last].ends_loop() && purposes[..last].ends_with(&[Purpose::Builtin]);
        if is_loop || !purposes[..last].contains(&Purpose::Work) {
            purposes[last] = Purpose::Idle;
        }
    }
    for (nth, command) in commands.iter().enumerate() {
        if purposes[nth] != Purpose::Idle || !command.is_in_background() {
            continue;
        }
        purposes[nth] = Purpose::Sshd;
        if commands.get(nth + 1).is_some_and(|next| next.program == "wait") {
            purposes[nth + 1] = Purpose::IdleWait;
        }
    }
    purposes
}

fn purpose(command: &ShellCommand<'_>) -> Purpose {
    let mut arguments = command.arguments.iter();
    let names_sshd_file = arguments.any(|it| SSHD_FILES.iter().any(|file| it.contains(file)));
    let has_document = command.arguments.iter().any(|argument| argument.contains("<<"));
    match command.program {
        _ if has_document => Purpose::Work,
        "sshd" if command.has_option('D') || command.has_option('d') => Purpose::Idle,
        "sleep" if command.arguments.iter().any(|span| is_long(span)) => Purpose::Idle,
        "tail" if command.has_option('f') || command.has_option('F') => Purpose::Idle,
        "sshd" => Purpose::Sshd,
        "service" | "systemctl" if command.has_argument(&["ssh", "sshd"]) => Purpose::Sshd,
        // This is the script in `/etc/init.d`.
        "ssh" if matches!(command.arguments[..], ["start" | "restart"]) => Purpose::Sshd,
        "ssh-keygen" if command.has_option('A') => Purpose::Sshd,
        program
            if FILE_PROGRAMS.contains(&program)
                && names_sshd_file
                && !names_other_folder(command) =>
        {
            Purpose::Sshd
        }
        program if BUILTINS.contains(&program) && !writes_file(command) => Purpose::Builtin,
        _ => Purpose::Work,
    }
}

/// True for a command such as `mkdir -p /run/sshd /data`.
fn names_other_folder(command: &ShellCommand<'_>) -> bool {
    let mut paths = command.arguments.iter().filter(|argument| !argument.starts_with('-'));
    ["chmod", "chown", "mkdir", "touch"].contains(&command.program)
        && paths.any(|it| !it.contains("ssh") && !it.contains(':') && it.parse::<u32>().is_err())
}

fn is_long(span: &str) -> bool {
    span.ends_with(['h', 'd'])
        || span.trim_end_matches('s').parse::<f64>().is_ok_and(|seconds| seconds >= IDLE_SECONDS)
}

fn polls(command: &ShellCommand<'_>) -> bool {
    match command.program {
        "ssh" => command.has_argument(&["date", "echo", "exit", "hostname", "true"]),
        "kubectl" => command.has_argument(&["get", "wait"]),
        program => POLLING_PROGRAMS.contains(&program),
    }
}

fn writes_file(command: &ShellCommand<'_>) -> bool {
    let text = command.arguments.concat();
    text.split('>').skip(1).any(|target| !target.starts_with('&') && !target.starts_with("/dev/"))
}

/// Replaces commands of the script. Its structure stays, so a failure before `&&` still ends it.
fn replace(
    words: &[String],
    commands: &[ShellCommand<'_>],
    replacements: impl Iterator<Item = Option<&'static str>>,
) -> Vec<String> {
    let mut result = words.to_vec();
    let Some(position) = shell::script_position(words) else { return result };
    let mut script = String::new();
    let mut copied = 0;
    for (command, replacement) in commands.iter().zip(replacements) {
        let Some(replacement) = replacement else { continue };
        script.push_str(&words[position][copied..command.span.start]);
        script.push_str(replacement);
        copied = command.span.end;
    }
    result[position] = script + &words[position][copied..];
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bash(script: &str) -> Vec<String> {
        ["/bin/bash", "-ec", script].map(String::from).to_vec()
    }

    #[test]
    fn a_worker_that_only_waits_has_no_setup() {
        for script in [
            "mkdir -p /var/run/sshd; /usr/sbin/sshd -D -p 2222;",
            "ssh-keygen -A && sudo service ssh start && tail -f /dev/null",
            "trap : TERM INT; sleep infinity & wait",
            "# It's idle.\nwhile true; do sleep 5; done",
        ] {
            assert_eq!(worker_setup(&bash(script)), Some(Vec::new()), "{script}");
        }
        assert_eq!(worker_setup(&["/usr/sbin/sshd".into(), "-De".into()]), Some(Vec::new()));
    }

    #[test]
    fn the_setup_of_a_worker_ends_where_it_would_wait() {
        for (script, setup) in [
            ("pip install é && \\\n exec sshd -De 2>&1", "pip install é && \\\n exec true"),
            ("sshd; sleep 2; echo 'a; sshd'; sleep 9d", ":; sleep 2; echo 'a; sshd'; exec true"),
            ("serve & sshd -D & wait", "serve & : & { wait $! || exit; exec true; }"),
            ("make; while :; do sleep 5; done", "make; while :; do exec true; done"),
            ("((cd x && make) || exit 1); sshd -D", "((cd x && make) || exit 1); exec true"),
            ("mkdir /run/sshd /data; sshd -D", "mkdir /run/sshd /data; exec true"),
            ("cat <<'E' >a\nsshd '\nE\nsshd -D", "cat <<'E' >a\nsshd '\nE\nexec true"),
        ] {
            assert_eq!(worker_setup(&bash(script)), Some(bash(setup)), "{script}");
        }
        for script in
            ["sshd; serve", "sshd -D & serve", "train; sleep 9", "while :; do sync; sleep 9; done"]
        {
            assert_eq!(worker_setup(&bash(script)), None, "{script}");
        }
        assert_eq!(worker_setup(&["/start.sh".into()]), None);
    }

    #[test]
    fn only_a_wait_for_time_or_for_the_workers_is_needless() {
        let poll = "for h in $(cut -d' ' -f1 /etc/mpi/hostfile); do \
                    until ssh $h exit 2> /dev/null; do sleep 1; done; done";
        assert!(only_waits(&bash(poll)) && only_waits(&bash("sleep 5")));
        for script in [
            "until nc -z database 5432; do sleep 1; done",
            "cat /etc/mpi/hostfile > /shared/hosts",
            "ssh pi-worker-0 pip install numpy",
        ] {
            assert!(!only_waits(&bash(script)), "{script}");
        }
        assert!(!only_waits(&[]));
    }
}

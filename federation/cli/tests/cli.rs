//! The command as scripts see it: exit codes, stdout and stderr.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const BINARY: &str = env!("CARGO_BIN_EXE_federation");
const GOOD: &str = "\
apiVersion: spillway/v1
kind: Job
metadata: {name: small}
spec:
  run: {command: [sleep, '1']}
";

/// A temporary home directory in which the command runs.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(BINARY);
        command.args(args).env_clear().env("HOME", self.0.path()).current_dir(self.0.path());
        command
    }

    fn run(&self, args: &[&str]) -> CommandResult {
        CommandResult::from(self.command(args).stdin(Stdio::null()).output().unwrap())
    }

    fn run_with_input(&self, args: &[&str], input: &str) -> CommandResult {
        let mut command = self.command(args);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = piped.spawn().unwrap();
        // A command that refuses may have closed its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        CommandResult::from(child.wait_with_output().unwrap())
    }

    /// Founds a site whose controller does not run. Nothing listens at the address.
    fn found(&self, site: &str) -> CommandResult {
        let dir = self.path(site);
        self.run(&["init", "--site", site, "--listen", "127.0.0.1:9", "--dir", text(&dir)])
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The exit code and the output of a command.
#[derive(Debug)]
struct CommandResult {
    code: i32,
    out: String,
    err: String,
}

impl From<Output> for CommandResult {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self {
            code: output.status.code().unwrap(),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }
}

impl CommandResult {
    /// Checks the format of an error: message, optional hint and code, with nothing on stdout.
    #[track_caller]
    fn refused(&self, exit: i32, code: &str) -> &Self {
        assert_eq!((self.code, self.out.as_str()), (exit, ""), "{self:?}");
        assert!(self.err.contains(&format!("error[{code}]: ")), "{}", self.err);
        let last = self.err.lines().last().unwrap();
        assert!(last.starts_with(&format!("  code={code} request=")), "{}", self.err);
        self
    }
}

#[test]
fn a_mistake_in_a_job_file_is_shown_with_its_line_and_column() {
    let home = Home::new();
    let path = home.file("job.yaml", &GOOD.replace("spec:", "spec:\n  priority: 101"));
    let result = home.run(&["job", "run", text(&path)]);
    result.refused(2, "invalid-argument");
    assert!(result.err.contains("job.yaml:5:13"), "{}", result.err);
    assert!(result.err.contains("5 |   priority: 101\n  |             ^\n"), "{}", result.err);
}

#[test]
fn an_unknown_field_suggests_the_closest_known_one() {
    let home = Home::new();
    let result = home.run_with_input(&["job", "run", "-"], &GOOD.replace("run:", "runn:"));
    result.refused(2, "invalid-argument");
    assert!(result.err.contains("<stdin>:5:3"), "{}", result.err);
    assert!(result.err.contains("  hint: did you mean `run`?"), "{}", result.err);
}

#[test]
fn a_file_that_is_absent_is_not_found() {
    Home::new().run(&["job", "run", "absent.yaml"]).refused(3, "not-found");
}

#[test]
fn a_missing_context_is_reported_with_a_hint() {
    let result = Home::new().run(&["job", "ls"]);
    result.refused(2, "invalid-argument");
    assert!(result.err.contains("log in with `federation login -`"), "{}", result.err);
}

#[test]
fn founding_a_site_makes_a_context_that_only_its_owner_reads() {
    use std::os::unix::fs::PermissionsExt;
    let home = Home::new();
    assert_eq!(home.found("berlin").code, 0);
    assert_eq!(home.found("giga").code, 0);
    let path = home.path(".config/spillway/config.toml");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let result = home.run(&["context", "ls", "-o", "name"]);
    assert_eq!((result.code, result.out.as_str()), (0, "berlin\ngiga\n"), "{result:?}");
    let shown = |home: &Home| home.run(&["context", "show", "-o", "json"]).out;
    assert!(shown(&home).contains("\"name\": \"berlin\""), "{}", shown(&home));
    assert_eq!(home.run(&["context", "use", "giga"]).code, 0);
    assert!(shown(&home).contains("\"name\": \"giga\""), "{}", shown(&home));
    home.run(&["context", "use", "paris"]).refused(3, "not-found");
    home.run(&["--context", "paris", "job", "ls"]).refused(3, "not-found");
}

#[test]
fn a_site_is_never_founded_twice_in_one_directory() {
    let home = Home::new();
    assert_eq!(home.found("berlin").code, 0);
    let dir = home.path("berlin");
    let args = ["init", "--no-context", "--site", "b", "--listen", "127.0.0.1:9", "--dir"];
    home.run(&[&args[..], &[text(&dir)]].concat()).refused(5, "conflict");
    // Another site of the same name does not overwrite the context either.
    let other = home.path("other");
    let args = ["init", "--site", "berlin", "--listen", "127.0.0.1:9", "--dir", text(&other)];
    home.run(&args).refused(5, "conflict");
    assert!(!other.exists());
}

#[test]
fn an_unreachable_controller_is_not_an_unknown_outcome() {
    let home = Home::new();
    assert_eq!(home.found("berlin").code, 0);
    let result = home.run(&["job", "ls", "--timeout", "1s"]);
    result.refused(7, "unreachable");
    assert!(result.err.contains("request=req_"), "{}", result.err);
    let path = home.file("job.yaml", GOOD);
    let args = ["job", "run", text(&path), "--timeout", "1s", "--request-id", "r1"];
    let result = home.run(&args);
    result.refused(7, "unreachable");
    assert!(result.err.contains("request=r1\n"), "{}", result.err);
}

#[test]
fn an_empty_token_is_a_usage_error() {
    let home = Home::new();
    home.run_with_input(&["join", "-"], "\n").refused(2, "invalid-argument");
}

#[test]
fn the_schema_is_a_document_of_its_own() {
    let result = Home::new().run(&["job", "schema"]);
    let schema: serde_json::Value = serde_json::from_str(&result.out).unwrap();
    assert_eq!(schema["properties"]["apiVersion"]["const"], "spillway/v1");
}

#[test]
fn wrong_usage_exits_with_two_and_help_with_zero() {
    let home = Home::new();
    assert_eq!(home.run(&["job", "fly"]).code, 2);
    assert_eq!(home.run(&["job", "ls", "-o", "yaml"]).code, 2);
    let help = home.run(&["--help"]);
    assert_eq!(help.code, 0);
    for word in ["demo", "init", "serve", "invite", "join", "capacity", "job", "Exit codes"] {
        assert!(help.out.contains(word), "{word}: {}", help.out);
    }
    for command in ["job", "node", "site", "controller", "grant", "loan", "context"] {
        assert_eq!(home.run(&[command, "--help"]).code, 0, "{command}");
    }
}

#[test]
fn completions_and_the_version_need_no_configuration() {
    let home = Home::new();
    for shell in ["bash", "zsh", "fish"] {
        let result = home.run(&["completion", shell]);
        assert!(result.code == 0 && result.out.contains("federation"), "{shell}");
    }
    let result = home.run(&["version", "-o", "json"]);
    let version: serde_json::Value = serde_json::from_str(&result.out).unwrap();
    assert_eq!(version["apiVersion"], "spillway/v1");
}

#[test]
fn a_context_outlives_the_controllers_data_directory() {
    let home = Home::new();
    home.found("berlin");
    let file = home.path(".config/spillway/config.toml");
    let dir = home.path("berlin");
    let now = fs::read_to_string(&file).unwrap();
    assert!(!now.contains(text(&dir)), "{now}");
    // The state that earlier releases left. The next command that contacts the site repairs it.
    let line = now.lines().find(|line| line.starts_with("credentials")).unwrap();
    let before = format!("credentials = \"{}/admin\"", text(&dir));
    fs::write(&file, now.replace(line, &before)).unwrap();
    assert_eq!(home.run(&["job", "ls", "--timeout", "100ms"]).code, 7);
    assert_eq!(fs::read_to_string(&file).unwrap(), now);
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(
        home.run(&["job", "ls", "--timeout", "100ms"]).code,
        7,
        "not 4: it has its credentials"
    );
}

#[test]
fn an_empty_filter_does_not_select_everything() {
    let home = Home::new();
    for line in
        ["job cancel --state=running --submitter=", "job ls --submitter=", "audit ls --user="]
    {
        let result = home.run(&line.split(' ').collect::<Vec<_>>());
        assert!(result.err.contains("a value is required"), "{line}: {}", result.err);
    }
}

//! A process that loses a part of itself.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use fabric_quic::env::{Env, abort_on_panic};

/// Set in the process that is to panic.
const VARIABLE: &str = "SPILLWAY_TEST_PANICS";
const SIGABRT: i32 = 6;

#[tokio::test]
async fn a_panic_in_a_task_ends_the_process_with_a_message() {
    if std::env::var_os(VARIABLE).is_some() {
        abort_on_panic();
        Env::system().spawn(async { panic!("a part is broken") });
        return std::future::pending().await;
    }
    let name = "panics::a_panic_in_a_task_ends_the_process_with_a_message";
    let mut child = Command::new(std::env::current_exe().unwrap());
    let ended = child.args(["--exact", name, "--nocapture"]).env(VARIABLE, "1").output().unwrap();
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.signal(), Some(SIGABRT), "{stderr}");
    assert!(stderr.contains("a part is broken"), "{stderr}");
}

//! Opens a link in the user's browser.

use std::process::Stdio;

use tokio::process::Command;

/// Without a display, `xdg-open` would start a text browser on the terminal.
pub fn open_browser(link: &str) {
    let has_display =
        ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|name| variable(name).is_some());
    let Some(program) = variable("BROWSER").or(has_display.then(|| "xdg-open".into())) else {
        return;
    };
    let mut command = Command::new(program);
    command.arg(link).process_group(0);
    // The link is printed, so a missing browser is no error.
    let _ = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

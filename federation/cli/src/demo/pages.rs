//! The web pages of the demo's sites. Their servers run in the demo's own process.

use std::net::Ipv4Addr;
use std::process::Stdio;

use federation_web::{AppsOptions, OidcOptions, WebOptions, WebServer};
use tokio::process::Command;

use super::cluster::Workspace;
use super::sites::client_of;
use super::{HOME, HOST};
use crate::error::Outcome;
use crate::output::{self, note};

const UPLOAD_BYTES_MAX: u64 = 1 << 30;

/// Serves a page for each site until the process ends, and opens the first.
pub(super) async fn serve(workspace: &Workspace) -> Outcome<()> {
    let home = bind(workspace, HOME.name).await?;
    let host = bind(workspace, HOST.name).await?;
    home.link_to(&host);
    host.link_to(&home);
    open_browser(&home);
    note(&format!("      The web pages of {} and {}:", HOME.name, HOST.name));
    for server in [home, host] {
        output::line(&format!("page: {}", server.link()), "\n")?;
        workspace.env.spawn(async move { server.run().await });
    }
    Ok(())
}

async fn bind(workspace: &Workspace, site: &str) -> Outcome<WebServer> {
    let options = WebOptions {
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        tls: None,
        is_behind_proxy: false,
        upload_bytes_max: UPLOAD_BYTES_MAX,
        public_url: None,
        oidc: OidcOptions::default(),
        apps: AppsOptions::default(),
    };
    Ok(WebServer::bind(client_of(workspace, site)?, options).await?)
}

/// Without a display, `xdg-open` would start a text browser on the demo's terminal.
fn open_browser(server: &WebServer) {
    let has_display =
        ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|name| variable(name).is_some());
    let Some(program) = variable("BROWSER").or(has_display.then(|| "xdg-open".into())) else {
        return;
    };
    let mut command = Command::new(program);
    command.arg(server.one_time_link()).process_group(0);
    // The link is printed, so a missing browser is no error.
    let _ = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

//! `federation invite` and `federation join`: connect two sites.

use std::path::{Path, PathBuf};

use clap::Args;
use federation_client::Client;
use federation_client::display::{self, moment_ms};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, Output, note};
use serde_json::json;
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::client::{Empty, SiteInvite, SiteJoin, SiteJoined, SiteViews, TokenIssued};
use specs::wire::method::rpc;

use super::{country, is_connected, members, own_view, peering_terms};

/// Longest token that is read from stdin, in bytes.
pub(crate) const TOKEN_BYTES_MAX: u64 = 16 << 10;
/// How often `join` checks whether the new peer is connected.
const POLL_INTERVAL: Millis = Millis(200);
/// How many times it checks: five seconds in total.
const POLLS_MAX: u32 = 25;

/// `federation invite`: prints only the token on stdout.
pub(crate) async fn invite(app: &App, args: InviteArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let request = SiteInvite { peer: args.peer.clone(), ttl: args.ttl };
    let issued = client.call(rpc::SiteInvite, &request).await?;
    let site = client.site().clone();
    client.close().await;
    let invitee = args.peer.map_or_else(|| "one other site".into(), |peer| format!("site {peer}"));
    let advice = format!(
        "this token lets {invitee} join {site}, once, within {}; it is a secret. At the other site:\n  \
         federation join -      # then paste the token, and end the input with Ctrl-D",
        display::span(args.ttl)
    );
    print_token(app.output(args.format), &issued, &advice)
}

/// Prints the token on stdout, and instructions on stderr.
pub(crate) fn print_token(output: Output, issued: &TokenIssued, advice: &str) -> Outcome<()> {
    match output.format() {
        Format::Json => {
            let expires = moment_ms(issued.expires_at);
            let body = json!({ "token": issued.token, "expires_ms": expires });
            output.document("Token", body)
        }
        Format::Table | Format::Name => {
            note(advice);
            output::line(&issued.token, "\n")
        }
    }
    .map_err(|failure| match failure {
        Failure::Closed => failure,
        Failure::Fault { .. } | Failure::JobFile(_) | Failure::Exit(_) => {
            let message = format!("a token is made, and it is lost: {}", failure.message());
            Failure::new(FaultCode::OutcomeUnknown, message).with_hint("make another")
        }
    })
}

/// `federation join`.
pub(crate) async fn join(app: &App, args: JoinArgs) -> Outcome<()> {
    if let Some(path) = &args.members {
        return members::join(app, path, args.dry_run, args.format).await;
    }
    let mut token = args.token.unwrap_or_default();
    if token == "-" {
        token = input_file::read_text(Path::new("-"), TOKEN_BYTES_MAX)?;
    }
    let token = token.trim().to_owned();
    if token.is_empty() {
        return Err(Failure::usage("there is no token")
            .with_hint("`federation invite` at the other site prints one"));
    }
    let mut client = app.client()?;
    let joined =
        client.call(rpc::SiteJoin, &SiteJoin { token, replaces_key: args.replace }).await?;
    let site = client.site().clone();
    let SiteJoined { peer, repeated, remark } = joined;
    let is_connected = until_connected(&mut client, &peer).await;
    if !repeated {
        // The join is done, so a failure here must not look like its failure.
        let _ = note_terms(&mut client, &peer).await;
    }
    client.close().await;

    match app.output(args.format).format() {
        Format::Json => app.output(args.format).document(
            "SiteJoined",
            json!({ "site": site.as_str(), "peer": peer.as_str(), "repeated": repeated, "remark": remark }),
        ),
        Format::Table | Format::Name => {
            let how = if repeated && !args.replace { "were joined already" } else { "are joined" };
            note(&format!("{site} and {peer} {how}; see `federation site ls`"));
            if !remark.is_empty() {
                note(&remark);
            }
            if !is_connected {
                note(&format!("{peer} is not connected yet; see `federation site show {peer}`"));
            }
            output::line(peer.as_str(), "\n")
        }
    }
}

async fn note_terms(client: &mut Client, peer: &SiteId) -> Outcome<()> {
    let views = client.call(rpc::SiteList, &Empty {}).await?;
    country::note_own(own_view(&views)?);
    let country = views.sites.iter().find(|view| view.site == *peer).and_then(|view| view.country);
    peering_terms::note(client, country.map(|country| (peer, country)).as_slice()).await
}

/// Waits a moment for the link to a new peer, so that the next command finds it connected.
async fn until_connected(client: &mut Client, peer: &SiteId) -> bool {
    for _ in 0..POLLS_MAX {
        let Ok(SiteViews { sites, .. }) = client.call(rpc::SiteList, &Empty {}).await else {
            return false;
        };
        if sites.iter().any(|view| view.site == *peer && is_connected(view)) {
            return true;
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
    false
}

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// The only site that may use the token
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<SiteId>,
    /// How long the token is valid
    #[arg(long, value_parser = parse_span, default_value = "1h", value_name = "SPAN")]
    pub(crate) ttl: Millis,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token that `federation invite` printed at the other site; `-` reads it from stdin, which keeps
    /// it out of the process list
    #[arg(required_unless_present = "members")]
    pub(crate) token: Option<String>,
    /// Join each site of this file that lists this site too; it has their names, countries,
    /// addresses and keys
    #[arg(long, value_name = "FILE", conflicts_with_all = ["token", "replace"])]
    pub(crate) members: Option<PathBuf>,
    /// Check the members file, and show what the new peers would get; change nothing
    #[arg(long, requires = "members", conflicts_with = "token")]
    pub(crate) dry_run: bool,
    /// Accept the new key of a peer whose rotation this site could not follow; the peering and its
    /// jobs stay
    #[arg(long)]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

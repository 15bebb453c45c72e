//! `federation node add` and `federation node token …`.

use clap::Subcommand;
use federation_client::display;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::{Output, note};
use specs::fault::FaultCode;
use specs::id::{NodeId, TokenId};
use specs::node_names::NodeNames;
use specs::unit::Millis;
use specs::wire::client::{Empty, NodeEnroll, NodesEnroll, TokenIssued, TokenRemove};
use specs::wire::method::rpc;

use crate::site::peering::print_token;

const AGENT_COMMAND: &str = "gpu-agent run --token-file - --dir DIR";
const ENGINE_COMMAND: &str = "gpu-agent engine slurm|kubernetes --token-file - --dir DIR …";

/// The nodes that may use a token.
#[derive(Debug, Clone)]
pub(crate) enum Enrolled {
    One(NodeId),
    Many(NodeNames),
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// List the valid enrolment tokens
    Ls(FormatArgs),
    /// Revoke an enrolment token; nodes that enrolled with it stay
    Rm {
        /// The token's id, from `federation node token ls`
        #[arg(value_name = "ID")]
        token: TokenId,
    },
}

pub(crate) fn parse_enrolled(text: &str) -> Result<Enrolled, String> {
    if text.contains(['*', '[']) {
        return text.parse().map(Enrolled::Many).map_err(|error| format!("{error}"));
    }
    text.parse().map(Enrolled::One).map_err(|error| format!("{error}"))
}

pub(crate) async fn enroll(
    app: &App,
    enrolled: Enrolled,
    count: Option<u32>,
    is_engine: bool,
    ttl: Millis,
    output: Output,
) -> Outcome<()> {
    if let (Enrolled::One(node), Some(count)) = (&enrolled, count) {
        let message =
            format!("`{node}` is a single node, but --count {count} needs a pattern of names");
        let hint = format!("write them as '{node}*' or '{node}[01-{count:02}]'");
        return Err(Failure::new(FaultCode::InvalidArgument, message).with_hint(hint));
    }
    if let (Enrolled::Many(names), true) = (&enrolled, is_engine) {
        let message = format!("`{names}` is a pattern, but an engine has a single name");
        return Err(Failure::usage(message).with_hint("one engine stands for a whole partition"));
    }
    let mut client = app.client()?;
    let (issued, subject): (TokenIssued, String) = match &enrolled {
        Enrolled::One(node) => {
            let request = NodeEnroll { node: node.clone(), ttl, is_engine };
            let issued = client.call(rpc::NodeEnroll, &request).await?;
            (issued, format!("{node}, once,"))
        }
        Enrolled::Many(names) => {
            let nodes_max = count.unwrap_or_default();
            let request = NodesEnroll { names: names.to_string(), nodes_max, ttl };
            let issued = client.call(rpc::NodesEnroll, &request).await?;
            let most = count.or_else(|| names.count()).unwrap_or_default();
            (issued, format!("up to {most} nodes named {names}"))
        }
    };
    client.close().await;
    let command = match enrolled {
        Enrolled::One(_) if is_engine => ENGINE_COMMAND.to_owned(),
        Enrolled::One(_) => AGENT_COMMAND.to_owned(),
        Enrolled::Many(_) => {
            format!("{AGENT_COMMAND}; each is named after its host, or by `--node NAME`")
        }
    };
    let advice = format!(
        "this token enrols {subject} for {}; at the node, with the token on stdin:\n  {command}",
        display::span(ttl)
    );
    print_token(output, &issued, &advice)
}

pub(crate) async fn tokens(app: &App, command: TokenCommand) -> Outcome<()> {
    let mut client = app.client()?;
    match command {
        TokenCommand::Ls(format) => {
            let views = client.call(rpc::TokenList, &Empty {}).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.tokens, Some(views.revision))
        }
        TokenCommand::Rm { token } => {
            let before = client.call(rpc::TokenList, &Empty {}).await?;
            client.call(rpc::TokenRemove, &TokenRemove { token }).await?;
            client.close().await;
            app.note_deleted(before.tokens.into_iter().filter(|view| view.token == token));
            note(&format!("token {token} is revoked"));
            Ok(())
        }
    }
}

//! `federation node rename`.

use federation_client::pages;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use specs::id::NodeId;
use specs::wire::method::rpc;
use specs::wire::node::NodeRename;

pub(super) async fn run(app: &App, node: NodeId, name: NodeId) -> Outcome<()> {
    let mut client = app.client()?;
    let before = pages::nodes(&mut client).await?;
    let request = NodeRename { node: node.clone(), name: name.clone(), seen: before.revision };
    client.call(rpc::NodeRename, &request).await?;
    client.close().await;
    note(&format!("{node} is now {name}; its agent adopts the name at its next report"));
    if before.nodes.iter().any(|view| view.node == node && view.draining) {
        note(&format!("{name} stays drained until `federation node resume {name}`"));
    }
    Ok(())
}

//! Starts the two sites, joins them, and waits for what the home knows about its peer.

use fabric_quic::env::Env;
use federation_client::Client;
use federation_terminal::config::Config;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::Global;
use federation_terminal::target::target;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{Empty, SiteView};
use specs::wire::method::rpc;

use super::cluster::{POLL_INTERVAL, Site, SitePlan, Workspace};

/// How long the home may take to notice a change of its peer.
const PEER_TIMEOUT: Millis = Millis(60_000);

/// Starts both sites, and selects the context of the first.
pub(super) async fn start(
    workspace: &Workspace,
    sites: &mut Vec<Site>,
    [home, host]: [SitePlan; 2],
) -> Outcome<()> {
    let (first, second) =
        futures::try_join!(workspace.site(home, client_of), workspace.site(host, client_of))?;
    sites.extend([first, second]);
    workspace.run(&["context", "use", home.name]).await.map(drop)
}

/// A client of one of the demo's contexts.
pub(super) fn client_of(workspace: &Workspace, name: &str) -> Outcome<Client> {
    let config = Config::load(&workspace.config)?;
    let context = Some(name.to_owned());
    let global = Global { context, server: vec![], timeout: None, stale: false, config: None };
    Ok(Client::new(&workspace.env, target(&workspace.env, &config, &global)?)?)
}

/// Joins the sites. Returns a client of the home once it has received a report from the host.
pub(super) async fn join(workspace: &Workspace, home: &str, host: &str) -> Outcome<Client> {
    let token = workspace.run(&["--context", host, "invite", "--peer", home]).await?;
    workspace.finish(workspace.operator.site(home).join(&token)).await?;
    let mut client = client_of(workspace, home)?;
    await_peer(&workspace.env, &mut client, host, "connected", |it| it.heard.is_some()).await?;
    Ok(client)
}

/// Waits until the home has received the host's capacity.
pub(super) async fn await_capacity(env: &Env, home: &mut Client, host: &str) -> Outcome<()> {
    await_peer(env, home, host, "reporting its GPUs", |it| !it.capacity.is_empty()).await
}

/// Waits until the home's view of `peer` has the state that `wanted` names.
pub(super) async fn await_peer(
    env: &Env,
    home: &mut Client,
    peer: &str,
    wanted: &str,
    is_wanted: impl Fn(&SiteView) -> bool,
) -> Outcome<()> {
    let deadline = env.clock.now().after(PEER_TIMEOUT);
    loop {
        let views = home.call(rpc::SiteList, &Empty {}).await?;
        if views.sites.iter().any(|view| view.site.as_str() == peer && is_wanted(view)) {
            return Ok(());
        }
        if env.clock.now() >= deadline {
            return Err(Failure::new(FaultCode::Timeout, format!("{peer} is still not {wanted}")));
        }
        env.sleep(POLL_INTERVAL).await;
    }
}

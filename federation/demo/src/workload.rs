//! The jobs that keep the demo's pages busy after its verdict.

use std::fs;

use federation_client::Client;
use federation_terminal::error::{Failure, Outcome};
use specs::unit::Millis;
use specs::wire::client::JobOverviewQuery;
use specs::wire::method::rpc;

use super::HOME;
use super::cluster::{Site, Workspace, check_alive};
use super::sites::client_of;

const SCRIPT: &str = include_str!("workload.sh");
const CHECK_INTERVAL: Millis = Millis(2_000);

/// Commands that run once. The service takes one GPU of each node at home, so the last job, which
/// needs a whole node there, waits.
const SET_UP: &[&str] = &[
    "account set acme --max 8 --guaranteed 2 --storage 1Gi",
    "account set acme/speech --max 4",
    "account set acme/vision --max 4",
    "account set uni --max 3",
    "account set robotics --max 4",
    "job run --name fleet-api --account robotics --class service --nodes 2 --gpus-per-node 1 \
     --no-spill --upload workload -- sh workload.sh serve",
    "job run --name llama --account acme --gpus-per-node 2 --no-spill --upload workload \
     -- sh workload.sh train 60",
];

/// A job that is submitted again when it has ended.
struct RecurringJob {
    name: &'static str,
    flags: &'static str,
    arguments: &'static str,
}

const RECURRING_JOBS: &[RecurringJob] = &[
    RecurringJob {
        name: "speech",
        flags: "--account acme/speech --gpus-per-node 2",
        arguments: "train 70",
    },
    RecurringJob {
        name: "vision",
        flags: "--account acme/vision --gpus-per-node 2",
        arguments: "train 45",
    },
    RecurringJob {
        name: "sweep",
        flags: "--account uni --gpus 1 --array 0-11",
        arguments: "train 20",
    },
    RecurringJob { name: "protein", flags: "--account robotics --gpus 1", arguments: "fail 50" },
];

/// Runs until a process of the demo exits.
pub(super) async fn run(workspace: &Workspace, sites: &[Site]) -> Outcome<()> {
    let dir = workspace.dir.join("workload");
    let written =
        fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join("workload.sh"), SCRIPT));
    written.map_err(|error| Failure::file("write", &dir, &error))?;
    for line in SET_UP {
        workspace.run(&line.split_whitespace().collect::<Vec<_>>()).await?;
    }
    let mut home = client_of(workspace, HOME.name)?;
    loop {
        for job in RECURRING_JOBS {
            // A visitor may have drained the nodes, so a refusal does not end the demo.
            let _ = submit_unless_active(workspace, &mut home, job).await;
        }
        check_alive(sites)?;
        workspace.env.sleep(CHECK_INTERVAL).await;
    }
}

async fn submit_unless_active(
    workspace: &Workspace,
    home: &mut Client,
    job: &RecurringJob,
) -> Outcome<()> {
    let RecurringJob { name, flags, arguments } = job;
    let query = JobOverviewQuery { text: (*name).into(), ..JobOverviewQuery::default() };
    let counts = home.call(rpc::JobOverview, &query).await?.counts;
    if counts.queued + counts.running > 0 {
        return Ok(());
    }
    let line = format!(
        "job run --name {name} {flags} --upload workload --outputs results -- sh workload.sh {arguments}"
    );
    workspace.run(&line.split_whitespace().collect::<Vec<_>>()).await.map(drop)
}

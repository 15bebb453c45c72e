//! Measures the rate of jobs that end at once, at home and at a distant peer of the same size.

use std::collections::BTreeSet;
use std::{fmt, fs};

use federation_terminal::error::{Failure, Outcome};
use serde::Serialize;
use specs::unit::Millis;

use super::cluster::{self, SitePlan, Workspace};
use super::gpus::Gpus;
use super::sites;

const HOME: SitePlan = SitePlan {
    name: "near",
    nodes: 4,
    gpus_per_node: 8,
    gpu_kind: Gpus::Declared,
    link_delay: Millis(50),
    ..super::HOME
};
const HOST: SitePlan =
    SitePlan { name: "far", lend: Some("all=32"), subnet: super::HOST.subnet, ..HOME };
const POLL_INTERVAL: Millis = Millis(100);
const RUN_SPAN: Millis = Millis(600_000);

#[derive(Serialize)]
pub(super) struct ShortJobRates {
    jobs: u32,
    home_per_s: u64,
    spilled_per_s: u64,
}

impl fmt::Display for ShortJobRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { jobs, home_per_s, spilled_per_s } = self;
        write!(f, "short jobs: n={jobs} home_per_s={home_per_s} spilled_per_s={spilled_per_s}")
    }
}

/// # Errors
/// A job was lost or ran twice.
pub(super) async fn measure(workspace: &Workspace, jobs: u32) -> Outcome<ShortJobRates> {
    let mut started = Vec::new();
    let rates = async {
        sites::start(workspace, &mut started, [HOME, HOST]).await?;
        let mut home = sites::join(workspace, HOME.name, HOST.name).await?;
        sites::await_capacity(&workspace.env, &mut home, HOST.name).await?;
        home.close().await;
        let home_per_s = rate_at(workspace, HOME.name, jobs).await?;
        let spilled_per_s = rate_at(workspace, HOST.name, jobs).await?;
        Ok(ShortJobRates { jobs, home_per_s, spilled_per_s })
    };
    let rates = Box::pin(rates).await;
    cluster::stop(&mut started);
    rates
}

/// The time runs from the submission of an array until its home knows the end of each element.
async fn rate_at(workspace: &Workspace, site: &str, jobs: u32) -> Outcome<u64> {
    let env = &workspace.env;
    let file = workspace.dir.join(format!("{site}.runs"));
    let script = r#"echo "$SPILLWAY_JOB_ID" >>"$0""#;
    let array = format!("--array={jobs}");
    let begun = env.clock.now();
    let command =
        ["job", "run", &array, "--site", site, "--", "sh", "-c", script, &file.to_string_lossy()];
    workspace.run(&command).await?;
    while env.clock.now().since(begun) < RUN_SPAN
        && !workspace.run(&["job", "ls", "--limit=1", "-o", "name"]).await?.trim().is_empty()
    {
        env.sleep(POLL_INTERVAL).await;
    }
    let took = env.clock.now().since(begun);
    let text = fs::read_to_string(&file).map_err(|error| Failure::file("read", &file, &error))?;
    let runs = text.lines().count();
    let distinct = text.lines().collect::<BTreeSet<_>>().len();
    if runs != distinct || distinct != jobs as usize {
        return Err(Failure::internal(format!(
            "{distinct} of {jobs} jobs ran at {site}, {runs} times in all"
        )));
    }
    Ok(u64::from(jobs) * 1_000 / took.0.max(1))
}

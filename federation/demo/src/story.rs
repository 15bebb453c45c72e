//! The steps of the demo. Each prints what happens, and the commands that a user would type.

use std::fs;
use std::path::Path;

use federation_client::display::span;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::id::{Epoch, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobState, JobView};

use super::cluster::{Site, Workspace, check_alive};
use super::gpus::{self, Admission, SickGpu};
use super::jobs::{self, Submitted, Work};
use super::router::LINK_DOWN_FILE;
use super::sites::{self, client_of};
use super::verify::training::{self, TrainingFindings};
use super::verify::{DemoFindings, is_spilled};
use super::watch::Watcher;
use super::{HOME, HOST, pages};

const TRAINING_SCRIPT: &str = include_str!("train.sh");
const GANG_SCRIPT: &str = include_str!("gang.sh");
const SETTLE_TIME: Millis = Millis(700);
const TRAINING_JOB: &str = "train";
const SUBMIT_TRAINING: &str = "job run --name train --gpus 2 --upload project --checkpoint ckpt \
                               --outputs results -- sh train.sh";
const SUBMIT_GANG: &str =
    "job run --name gang --nodes 2 --gpus-per-node 1 --checkpoint ckpt gang.sh";

/// What the steps measured and observed.
#[derive(Default)]
pub(super) struct StoryReport {
    pub(super) startup: Millis,
    /// The time from the end of start-up until all GPUs had a verdict.
    pub(super) proofs: Millis,
    pub(super) seen: DemoFindings,
}

/// Prints the steps.
struct Narrator<'a> {
    workspace: &'a Workspace,
    begun: Instant,
}

impl Narrator<'_> {
    fn elapsed(&self) -> Millis {
        self.workspace.env.clock.now().since(self.begun)
    }

    fn step(&self, text: &str) {
        note(&format!("\n[{:>3}] {text}", span(Millis(self.elapsed().0 / 1_000 * 1_000))));
    }

    /// Prints and runs a `job run`, and tells the job where the witness file is.
    async fn submit(&self, arguments: &str) -> Outcome<JobId> {
        show_command(&format!("federation {arguments}"));
        let witness = format!("--env=WITNESS={}", jobs::witness(self.workspace).display());
        let mut arguments: Vec<&str> = arguments.split(' ').collect();
        let flags = arguments.iter().take_while(|word| **word != "run").count() + 1;
        arguments.splice(flags..flags, [witness.as_str(), "--output=name"]);
        jobs::parse_id(self.workspace.run(&arguments).await?.trim())
    }

    /// Prints and runs a `federation` command, and prints its output.
    async fn run(&self, arguments: &str) -> Outcome<()> {
        show_command(&format!("federation {arguments}"));
        let arguments: Vec<&str> = arguments.split(' ').collect();
        show_output(&self.workspace.run(&arguments).await?);
        Ok(())
    }
}

fn show_command(line: &str) {
    note(&format!("      $ {line}"));
}

fn show_output(text: &str) {
    text.lines().for_each(|line| note(&format!("      {line}")));
}

/// Runs all steps. `sites` receives the processes, for the caller to stop.
pub(super) async fn tell(
    app: &App,
    workspace: &Workspace,
    has_pages: bool,
    sites: &mut Vec<Site>,
    report: &mut StoryReport,
) -> Outcome<()> {
    let narrator = Narrator { workspace, begun: app.env().clock.now() };
    let seen = &mut report.seen;
    seen.home = HOME.name;
    seen.host = HOST.name;
    seen.gpus_expected = usize::try_from(HOME.gpus() + HOST.gpus()).unwrap_or(usize::MAX);
    seen.sick = SickGpu::of(HOST);

    start_sites(&narrator, sites).await?;
    report.startup = narrator.elapsed();
    if has_pages {
        pages::serve(workspace).await?;
    }
    find_faulty_gpu(app, &narrator, sites, seen).await?;
    report.proofs = Millis(narrator.elapsed().0 - report.startup.0);

    narrator.step(&format!("The sites join. {} lends its healthy GPUs.", HOST.name));
    let invite = format!("federation --context {} invite --peer {}", HOST.name, HOME.name);
    show_command(&format!("{invite} | federation join -"));
    let mut home = sites::join(workspace, HOME.name, HOST.name).await?;
    sites::await_capacity(app.env(), &mut home, HOST.name).await?;

    let mut watcher = Watcher { workspace, home, sites, seen };
    let submitted = run_batch(&narrator, &mut watcher).await?;
    let training = spill_training(&narrator, &mut watcher).await?;
    let steps_during_cut = cut_and_restore_link(&narrator, &mut watcher).await?;
    let views = recall(&narrator, &mut watcher, &submitted).await?;
    watcher.seen.jobs = submitted.into_iter().zip(views).collect();
    let view = continue_at_home(&narrator, &mut watcher, training).await?;
    let model = fetch_result(&narrator).await?;
    watcher.seen.training = Some(TrainingFindings { view, steps_during_cut, model });
    watcher.gather().await?;
    watcher.home.close().await;
    let mut watcher = Watcher { home: client_of(workspace, HOST.name)?, ..watcher };
    watcher.seen.repaired = Some(repair_gang(&narrator, &mut watcher).await?);
    watcher.home.close().await;
    check_alive(sites)
}

async fn start_sites(narrator: &Narrator<'_>, sites: &mut Vec<Site>) -> Outcome<()> {
    narrator.step(&format!(
        "Two sites start on this machine: {} with {} emulated GPUs, and {} with {}.",
        HOME.name,
        HOME.gpus(),
        HOST.name,
        HOST.gpus()
    ));
    show_command(&format!("federation init --site {} …", HOME.name));
    show_command("federation serve … &");
    let enroll = format!("federation node add {}", HOME.node(1));
    show_command(&format!("{enroll} | gpu-agent run --token-file - … &"));
    sites::start(narrator.workspace, sites, [HOME, HOST]).await
}

async fn find_faulty_gpu(
    app: &App,
    narrator: &Narrator<'_>,
    sites: &[Site],
    seen: &mut DemoFindings,
) -> Outcome<()> {
    narrator.step("Each GPU must pass a burn-in before it gets a job. One of them is faulty.");
    let mut home = client_of(narrator.workspace, HOME.name)?;
    let mut host = client_of(narrator.workspace, HOST.name)?;
    let mut clients = [(HOME.name, &mut home), (HOST.name, &mut host)];
    seen.admitted = gpus::await_verdicts(app, sites, &mut clients, &show_output).await?;
    home.close().await;
    host.close().await;
    let proven = gpus::count(&seen.admitted, Admission::Proven);
    show_output(&format!("{proven} of {} GPUs passed.", seen.admitted.len()));
    narrator.run(&format!("--context {} gpu ls --unfit", HOST.name)).await
}

/// Returns when only the service still runs.
async fn run_batch(narrator: &Narrator<'_>, watcher: &mut Watcher<'_>) -> Outcome<Vec<Submitted>> {
    narrator
        .step(&format!("{} starts a service, and more batch jobs than it can hold.", HOME.name));
    let (service, batch): (Vec<_>, Vec<_>) =
        jobs::plans().into_iter().partition(|plan| plan.work == Work::Serve);
    show_command(&format!("federation job run {}.yaml", jobs::SERVICE));
    let mut submitted = jobs::submit(narrator.workspace, Path::new(""), &service).await?;
    let service = submitted[0].id;
    watcher.await_job(service, "running", |view| view.state == JobState::Running).await?;
    show_command("federation job run batch/*.yaml");
    let batch = jobs::submit(narrator.workspace, Path::new("batch"), &batch).await?;
    let mut spilled = 0;
    for job in &batch {
        let view = watcher.await_job(job.id, "finished", has_ended).await?;
        spilled += usize::from(is_spilled(&view));
    }
    let gpus: u32 = batch.iter().map(|job| job.plan.gpus()).sum();
    let count = batch.len();
    show_output(&format!("{count} jobs for {gpus} GPUs ran, {spilled} of them at {}.", HOST.name));
    submitted.extend(batch);
    Ok(submitted)
}

async fn spill_training(narrator: &Narrator<'_>, watcher: &mut Watcher<'_>) -> Outcome<JobId> {
    narrator.step(&format!(
        "A training job needs a whole node, and the service uses both. It spills to {} with its files.",
        HOST.name
    ));
    let workspace = narrator.workspace;
    let project = workspace.dir.join("project");
    write(&project.join("train.sh"), TRAINING_SCRIPT)?;
    write(&project.join("data.txt"), &format!("{}\n", training::RATE))?;
    let id = narrator.submit(SUBMIT_TRAINING).await?;
    watcher.await_job(id, "running", |view| view.state == JobState::Running).await?;
    watcher.await_witness(|text| (training::count_steps(text) > 0).then_some(())).await?;
    narrator.run("job ls").await?;
    Ok(id)
}

/// Returns the number of steps that the job trained meanwhile.
async fn cut_and_restore_link(
    narrator: &Narrator<'_>,
    watcher: &mut Watcher<'_>,
) -> Outcome<usize> {
    let workspace = narrator.workspace;
    let env = &workspace.env;
    let flag_file = workspace.dir.join(LINK_DOWN_FILE);
    narrator.step("The link between the sites is cut. The job keeps running, and no copy starts.");
    show_command(&format!("touch {LINK_DOWN_FILE}    # the demo's routers drop the packets"));
    write(&flag_file, "")?;
    let before = watcher.training_steps()?;
    sites::await_peer(env, &mut watcher.home, HOST.name, "suspected", |it| it.suspected).await?;
    narrator.run("site ls").await?;
    let steps = watcher.training_steps()? - before;

    narrator.step(&format!("The link is restored. The job trained {steps} steps meanwhile."));
    show_command(&format!("rm {LINK_DOWN_FILE}"));
    fs::remove_file(&flag_file).map_err(|error| Failure::file("remove", &flag_file, &error))?;
    let home = &mut watcher.home;
    sites::await_peer(env, home, HOST.name, "connected", |it| it.connected && !it.suspected)
        .await?;
    // The first reports after a cut can arrive late, which raises the suspicion again.
    env.sleep(SETTLE_TIME).await;
    sites::await_peer(env, home, HOST.name, "connected", |it| !it.suspected).await?;
    narrator.run("site ls").await?;
    Ok(steps)
}

/// Returns the final views of the `submitted` jobs.
async fn recall(
    narrator: &Narrator<'_>,
    watcher: &mut Watcher<'_>,
    submitted: &[Submitted],
) -> Outcome<Vec<JobView>> {
    narrator.step(&format!("{} stops its service, and {} recalls its GPUs.", HOME.name, HOST.name));
    narrator.run(&format!("job cancel {}", jobs::SERVICE)).await?;
    let mut views = Vec::new();
    for job in submitted {
        views.push(watcher.await_job(job.id, "stopped", has_ended).await?);
    }
    narrator.run(&format!("--context {} loan recall {TRAINING_JOB}", HOST.name)).await?;
    Ok(views)
}

async fn continue_at_home(
    narrator: &Narrator<'_>,
    watcher: &mut Watcher<'_>,
    training: JobId,
) -> Outcome<JobView> {
    watcher.await_job(training, "restarted", |it| it.epoch > Epoch(1) || has_ended(it)).await?;
    narrator.step(&format!("The job saved a checkpoint, and continues from it at {}.", HOME.name));
    let view = watcher.await_job(training, "finished", has_ended).await?;
    narrator.run(&format!("job logs {TRAINING_JOB}")).await?;
    Ok(view)
}

/// Returns the contents of the result file.
async fn fetch_result(narrator: &Narrator<'_>) -> Outcome<String> {
    narrator.step("The result is fetched.");
    narrator.run(&format!("job cp {TRAINING_JOB}:results results")).await?;
    let path = narrator.workspace.dir.join("results/model");
    let model = fs::read_to_string(&path).map_err(|error| Failure::file("read", &path, &error))?;
    show_command("cat results/model");
    show_output(&model);
    Ok(model)
}

/// Returns the final view of the gang.
async fn repair_gang(narrator: &Narrator<'_>, watcher: &mut Watcher<'_>) -> Outcome<JobView> {
    narrator.step(&format!("A GPU fails under a gang at {}. The gang is repaired.", HOST.name));
    write(&narrator.workspace.dir.join("gang.sh"), GANG_SCRIPT)?;
    let id = narrator.submit(&format!("--context {} {SUBMIT_GANG}", HOST.name)).await?;
    let view = watcher.await_job(id, "running", |view| view.state == JobState::Running).await?;
    let gpu = watcher.await_witness(|text| gpu_of_rank(text, 0).and(gpu_of_rank(text, 1))).await?;
    let node = &view.nodes[1];
    gpus::fail(narrator.workspace, node, gpu)?;
    show_output(&format!("The driver reports Xid 79: {node}/{gpu} has fallen off the bus."));
    let view = watcher.await_job(id, "finished", has_ended).await?;
    narrator.run(&format!("--context {} job logs gang", HOST.name)).await?;
    Ok(view)
}

/// None until that rank of the gang trains.
fn gpu_of_rank(witness: &str, rank: u32) -> Option<u32> {
    let prefix = format!("gang {rank} ");
    witness.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}

fn has_ended(view: &JobView) -> bool {
    view.state.is_terminal()
}

fn write(path: &Path, text: &str) -> Outcome<()> {
    fs::write(path, text).map_err(|error| Failure::file("write", path, &error))
}

//! The rows in which nothing fails.

use std::sync::Arc;

use federation_harness::Process;
use federation_terminal::error::{Failure, Outcome};
use specs::id::RequestId;
use specs::jobfile::{self, Format as FileFormat};
use specs::unit::Millis;
use specs::wire::client::JobSubmit;
use specs::wire::listing::{GpuList, Page};
use specs::wire::method::rpc;

use super::row::{BenchRow, DISTURBED, LOST, REPEATED};
use super::site::HollowSite;
use super::usage::{processor_time, resident_kib};
use crate::{HOME, HOST, sites};

pub(super) const READY_NODES: &str = "spillway_agents{state=\"ready\"}";
pub(super) const SUSPICIONS: &str = "spillway_node_suspicions_total";
const HEALTHY_GPUS: &str = "spillway_gpus_by_health{health=\"healthy\"}";
const RUNNING_JOBS: &str = "spillway_jobs{state=\"running\"}";
const LOST_JOBS: &str = "spillway_jobs{state=\"lost\"}";
const TERM: &str = "spillway_raft_term";
/// A command that outlasts the benchmark.
pub(super) const ENDLESS: &str = "sleep 86400";
const ARRAYS: u64 = 10;
const ARRAY_MAX: u64 = 10_000;
/// A job of the row `memory` runs for this part of the row's time.
const JOBS_PER_SPAN: u64 = 10;
const JOB_SPAN_MIN: Millis = Millis(10_000);

/// Submits one-GPU jobs in ten arrays, or in more if they are too many.
pub(super) async fn submit(site: &HollowSite, jobs: u64, command: &str) -> Outcome<()> {
    let mut client = site.client()?;
    let size = jobs.div_ceil(ARRAYS).min(ARRAY_MAX);
    let mut left = jobs;
    while left > 0 {
        let text = format!(
            "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: bench, labels: {{bench: scale}}}}\n\
             spec:\n  resources: {{gpus: {{count: 1}}}}\n  run: {{command: '{command}'}}\n"
        );
        let mut spec = jobfile::read(&text, FileFormat::Yaml, "bench.yaml")
            .map_err(|error| Failure::internal(format!("the benchmark's own job: {error}")))?;
        spec.array = u32::try_from(size.min(left)).unwrap_or(1);
        left -= u64::from(spec.array);
        let drawn = format!("bench-{:032x}", client.env().random_u128());
        let request: RequestId = drawn.parse().expect("letters and digits make a request id");
        let submit = JobSubmit { request, spec: Arc::new(spec) };
        let _ = client.call(rpc::JobSubmit, &submit).await?;
    }
    client.close().await;
    Ok(())
}

pub(super) async fn cancel_all(site: &HollowSite) -> Outcome<()> {
    if site.status().await?.attempts_running == 0 {
        return Ok(());
    }
    site.run(&["job", "cancel", "--label", "bench=scale", "--timeout", "5m"]).await?;
    site.wait_for_running(0).await
}

/// Enrols all nodes with one token, until their GPUs are proven.
pub(super) async fn enrolment(site: &mut HollowSite) -> Outcome<BenchRow> {
    let term = site.scrape(0).await?.get(TERM);
    let begun = site.now();
    site.start_nodes().await?;
    site.wait_for_gauge(READY_NODES, site.nodes.into()).await?;
    let ready = site.now().since(begun);
    site.wait_for_gauge(HEALTHY_GPUS, site.gpus()).await?;
    Ok(BenchRow::new("enrolment")
        .with("ready_ms", ready.0)
        .with("proven_ms", site.now().since(begun).0)
        .with("elections", site.scrape(0).await?.get(TERM) - term)
        .with("suspicions", site.total(SUSPICIONS).await?))
}

fn processor_times<'a>(processes: impl IntoIterator<Item = &'a Process>) -> Outcome<Vec<Millis>> {
    processes.into_iter().map(processor_time).collect()
}

/// Measures the load while nothing changes.
pub(super) async fn steady(
    name: &'static str,
    site: &HollowSite,
    span: Millis,
) -> Outcome<BenchRow> {
    site.wait_for_connections().await?;
    let leader = site.leader().await?;
    let suspicions = site.total(SUSPICIONS).await?;
    let processes = site.controllers.iter().chain(site.hollow.iter().map(|it| &it.process));
    let before = site.status().await?;
    let begun = site.now();
    let times_before = processor_times(processes.clone())?;
    site.workspace.env.sleep(span).await;
    let times = processor_times(processes)?;
    let elapsed = site.now().since(begun).0;
    let after = site.status().await?;
    let used = times.iter().zip(times_before).map(|(after, before)| after.minus(before).0);
    let mut percents: Vec<u64> = used.map(|millis| millis * 100 / elapsed).collect();
    let hollow = percents.split_off(site.controllers.len());
    let sent = [&after, &before].map(|it| it.sent_bytes.get(&leader.address).copied().unwrap_or(0));
    Ok(BenchRow::new(name)
        .with("leader_cpu_percent", percents.remove(leader.index))
        .with("leader_mib", resident_kib(&site.controllers[leader.index])? >> 10)
        .with("follower_cpu_percent", percents.into_iter().max().unwrap_or_default())
        .with("hollow_cpu_percent", hollow.iter().sum())
        .with("into_leader_kb_per_s", (sent[0] - sent[1]) / elapsed)
        .with("suspicions", site.total(SUSPICIONS).await? - suspicions)
        .with(DISTURBED, after.ended() - before.ended()))
}

/// Fills every GPU with a job that runs until it is cancelled.
pub(super) async fn arrays(site: &HollowSite) -> Outcome<BenchRow> {
    let before = site.status().await?;
    let begun = site.now();
    submit(site, site.gpus(), ENDLESS).await?;
    site.wait_for_running(site.gpus()).await?;
    let running = site.now().since(begun);
    site.wait_for_gauge(RUNNING_JOBS, site.gpus()).await?;
    let started = site.status().await?.attempts_started - before.attempts_started;
    Ok(BenchRow::new("arrays")
        .with("jobs", site.gpus())
        .with("running_ms", running.0)
        .with(REPEATED, started - site.gpus()))
}

/// Fills the home, and spills as many jobs again. Ends them and the peering afterwards.
pub(super) async fn spill(home: &HollowSite, host: &HollowSite, span: Millis) -> Outcome<BenchRow> {
    let jobs = home.gpus();
    submit(home, jobs, ENDLESS).await?;
    home.wait_for_running(jobs).await?;
    sites::join(&home.workspace, HOME.name, HOST.name).await?.close().await;
    let before = host.status().await?;
    let begun = home.now();
    submit(home, jobs, ENDLESS).await?;
    host.wait_for_running(jobs).await?;
    let running = home.now().since(begun);
    home.wait_for_gauge(RUNNING_JOBS, 2 * jobs).await?;
    let series = format!("spillway_peer_report_bytes_total{{peer=\"{}\"}}", home.plan.name);
    let bytes_before = host.total(&series).await?;
    let idle_since = home.now();
    home.workspace.env.sleep(span).await;
    let bytes = host.total(&series).await? - bytes_before;
    let idle = home.now().since(idle_since);
    let started = host.status().await?.attempts_started - before.attempts_started;
    cancel_all(home).await?;
    host.wait_for_running(0).await?;
    host.run(&["site", "leave", home.plan.name, "--force"]).await?;
    Ok(BenchRow::new("spill")
        .with("jobs", jobs)
        .with("running_ms", running.0)
        .with("link_kb_per_s", bytes / idle.0)
        .with(REPEATED, started - jobs))
}

async fn timed<T, E: Into<Failure>>(
    site: &HollowSite,
    work: impl Future<Output = Result<T, E>>,
) -> Outcome<u64> {
    let begun = site.now();
    work.await.map_err(Into::into)?;
    Ok(site.now().since(begun).0)
}

pub(super) async fn listings(site: &HollowSite) -> Outcome<BenchRow> {
    let leader = site.leader().await?;
    let mut client = site.client()?;
    let page = Page { is_paged: true, ..Page::default() };
    let nodes = timed(site, client.call(rpc::NodeList, &page)).await?;
    let page = GpuList { is_paged: true, omits_numbers: true, ..GpuList::default() };
    let gpus = timed(site, client.call(rpc::GpuList, &page)).await?;
    client.close().await;
    let dir = site.workspace.controller_data_dir(site.plan, leader.index + 1);
    // Its exit code reports findings about this machine.
    let doctor =
        async { Outcome::Ok(site.run(&["doctor", "--dir", &dir.to_string_lossy()]).await) };
    Ok(BenchRow::new("listings")
        .with("node_page_ms", nodes)
        .with("gpu_page_ms", gpus)
        .with("job_ls_ms", timed(site, site.run(&["job", "ls", "--limit", "100"])).await?)
        .with("capacity_ms", timed(site, site.run(&["capacity"])).await?)
        .with("doctor_ms", timed(site, doctor).await?)
        .with("scrape_ms", timed(site, site.scrape(leader.index)).await?)
        .with("all_gpus_ms", timed(site, site.run(&["gpu", "ls"])).await?))
}

/// Runs rounds of jobs on all GPUs for at least `span`. Each job has to succeed once.
pub(super) async fn memory(site: &HollowSite, span: Millis) -> Outcome<BenchRow> {
    cancel_all(site).await?;
    let job_span = Millis(span.0 / JOBS_PER_SPAN).max(JOB_SPAN_MIN);
    let command = format!("sleep {}", job_span.0 / 1_000);
    let before = site.status().await?;
    let begun = site.now();
    let mut jobs = 0;
    while site.now().since(begun) < span {
        submit(site, site.gpus(), &command).await?;
        jobs += site.gpus();
        site.wait_until("the end of all jobs", async || {
            Ok(site.status().await?.ended() >= before.ended() + jobs)
        })
        .await?;
    }
    site.wait_for_gauge(RUNNING_JOBS, 0).await?;
    let lost = site.scrape(site.leader().await?.index).await?.get(LOST_JOBS);
    let after = site.status().await?;
    let exited = after.exited() - before.exited();
    let started = after.attempts_started - before.attempts_started;
    let controllers = site.controllers.iter().map(resident_kib).collect::<Outcome<Vec<_>>>()?;
    let hollow = site.hollow.iter().map(|it| resident_kib(&it.process)).sum::<Outcome<u64>>()?;
    Ok(BenchRow::new("memory")
        .with("jobs", jobs)
        .with("took_ms", site.now().since(begun).0)
        .with("controller_mib", controllers.into_iter().max().unwrap_or_default() >> 10)
        .with("hollow_mib", hollow >> 10)
        .with(LOST, jobs.saturating_sub(exited).max(lost))
        .with(REPEATED, started.saturating_sub(jobs)))
}

//! The row that shows whether a controller's memory grows with the jobs that it has run.

use std::fs::OpenOptions;
use std::io::Write;

use federation_terminal::error::{Failure, Outcome};
use rustix::process::Signal;

use super::load_rows::{cancel_all, submit};
use super::row::{BenchRow, LOST, REPEATED};
use super::site::HollowSite;
use super::usage::resident_kib;

/// By default, ended jobs stay in memory for ten minutes, which is most of this row's time.
const SETTINGS: &str = "\n[ended_jobs]\nmin_age_seconds = 10\n";

pub(super) async fn measure(site: &HollowSite, jobs: u64) -> Outcome<BenchRow> {
    cancel_all(site).await?;
    archive_early(site)?;
    let rounds = jobs.div_ceil(4 * site.gpus());
    let quarter = rounds * site.gpus();
    let before = site.status().await?;
    let begun = site.now();
    mean_memory_kib(site, 2 * rounds).await?;
    let third = mean_memory_kib(site, rounds).await?;
    let fourth = mean_memory_kib(site, rounds).await?;
    let growth = fourth.iter().zip(&third).map(|(late, early)| late.saturating_sub(*early)).max();
    let after = site.status().await?;
    let jobs = 4 * quarter;
    Ok(BenchRow::new("growth")
        .with("jobs", jobs)
        .with("took_ms", site.now().since(begun).0)
        .with("controller_mib", fourth.into_iter().max().unwrap_or_default() >> 10)
        .with("per_100000_jobs_kib", growth.unwrap_or_default() * 100_000 / quarter)
        .with(LOST, jobs.saturating_sub(after.exited() - before.exited()))
        .with(REPEATED, (after.attempts_started - before.attempts_started).saturating_sub(jobs)))
}

fn archive_early(site: &HollowSite) -> Outcome<()> {
    for (nth, controller) in (1..).zip(&site.controllers) {
        let path = site.workspace.controller_data_dir(site.plan, nth).join("controller.toml");
        let file = OpenOptions::new().append(true).open(&path);
        file.and_then(|mut file| file.write_all(SETTINGS.as_bytes()))
            .map_err(|error| Failure::file("write", &path, &error))?;
        controller.signal(Signal::HUP);
    }
    Ok(())
}

/// Runs rounds of a job on each GPU. Returns the mean of each controller's memory after a round.
async fn mean_memory_kib(site: &HollowSite, rounds: u64) -> Outcome<Vec<u64>> {
    let mut sums = vec![0; site.controllers.len()];
    for _ in 0..rounds {
        let ended = site.status().await?.ended() + site.gpus();
        submit(site, site.gpus(), "exit 0").await?;
        site.wait_until("the end of all jobs", async || Ok(site.status().await?.ended() >= ended))
            .await?;
        for (sum, controller) in sums.iter_mut().zip(&site.controllers) {
            *sum += resident_kib(controller)?;
        }
    }
    Ok(sums.into_iter().map(|sum| sum / rounds).collect())
}

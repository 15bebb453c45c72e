//! Reads the uploads, results and logs of a run's jobs back from their homes, as a tenant would.

use std::collections::BTreeSet;
use std::fs;
use std::thread;
use std::time::Duration;

use chaos_scenario::history::{JobFiles, Submission};

use crate::workload::client::RunClient;
use crate::workload::task_files::{
    JournalAttempt, RESULT, ROWS, VERIFY_ONLY, journal_name, parse_journal, verify,
};

/// A command may time out while results are in transit, or on a busy machine.
const RETRIES: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The kind of a gap, as a job's document has it.
const LOST_FILES: &str = "\"lost-files\"";

impl RunClient<'_> {
    /// Records the files of all jobs that have some. Call it after the jobs have ended.
    pub(crate) fn read_files(&self) -> anyhow::Result<()> {
        let submissions = self.history.lock().submissions.clone();
        for submission in submissions.iter().filter(|it| it.has_files && !it.may_be_lost) {
            let files = self.files_of(submission)?;
            self.history.lock().files.push(files);
        }
        Ok(())
    }

    fn files_of(&self, submission: &Submission) -> anyhow::Result<JobFiles> {
        let Submission { job, site, .. } = submission;
        let mut read = JobFiles {
            job: job.clone(),
            upload_error: self.read_upload(submission).err().as_ref().map(summary),
            result_error: self.read_result(site, job).err().as_ref().map(summary),
            ..JobFiles::default()
        };
        // A job that never started has no journal.
        let journal = fs::read_to_string(self.dir.join(journal_name(job))).unwrap_or_default();
        let rows = self.read_rows(site, job).unwrap_or_default();
        let rows = BTreeSet::from_iter(rows.lines());
        read.has_gap = self.retry(site, &["job", "show", job, "-o", "json"])?.contains(LOST_FILES);
        for (epoch, JournalAttempt { mut files, lines }) in parse_journal(&journal, self.start)? {
            let args = ["job", "logs", job, "--epoch", &epoch.to_string()];
            let log = self.retry(site, &args).unwrap_or_default();
            files.missing_rows = lines.iter().filter(|line| !rows.contains(**line)).count();
            files.logged =
                log.lines().zip(lines).take_while(|(logged, printed)| logged == printed).count();
            read.attempts.insert(epoch, files);
        }
        Ok(read)
    }

    /// Only a job can read an upload. It runs at home if it can, because peers cache uploads.
    fn read_upload(&self, submission: &Submission) -> anyhow::Result<()> {
        let Submission { job, site, gpus, .. } = submission;
        let request = format!("--request-id=verify-{job}");
        let variable = format!("--env={VERIFY_ONLY}=1");
        let mut args = vec!["job", "rerun", job, "--name=verify", "--wait", &request, &variable];
        let home = self.scenario.sites[site];
        if home.nodes > 0 && home.gpus >= *gpus && !home.hollow {
            args.extend(["--site", site]);
        }
        self.retry(site, &args).map(drop)
    }

    fn read_result(&self, site: &str, job: &str) -> anyhow::Result<()> {
        self.retry(site, &["job", "wait", job])?;
        let copy = self.dir.join(format!("{RESULT}-{job}"));
        self.retry(site, &["job", "cp", &format!("{job}:{RESULT}"), &copy.to_string_lossy()])?;
        verify(&copy, job)
    }

    fn read_rows(&self, site: &str, job: &str) -> anyhow::Result<String> {
        let copy = self.dir.join(format!("{ROWS}-{job}"));
        self.retry(site, &["job", "cp", &format!("{job}:{ROWS}"), &copy.to_string_lossy()])?;
        Ok(fs::read_to_string(copy)?)
    }

    fn retry(&self, site: &str, args: &[&str]) -> anyhow::Result<String> {
        for _ in 0..RETRIES {
            if let Ok(output) = self.sites.ask(site, args) {
                return Ok(output);
            }
            thread::sleep(RETRY_AFTER);
        }
        self.sites.ask(site, args)
    }
}

/// A command's error without its notes and hints.
fn summary(error: &anyhow::Error) -> String {
    let text = error.to_string();
    text.lines().find(|line| line.starts_with("error")).unwrap_or(&text).to_owned()
}

//! Rows of a jobs file that are not jobs: job steps, totals, and rows that were commented out.

use super::JobRow;
use crate::read::{Column, ReadError, Table};

/// Steps that Slurm's accounting lists below a job, beside the numbered ones.
const NAMED_STEPS: [&str; 3] = ["batch", "extern", "interactive"];
/// Ids of the row that a spreadsheet adds below a table.
const TOTALS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "ergebnis", "gesamtergebnis"];

/// The rows of one file that are left out.
#[derive(Default)]
pub(super) struct ExtraRows {
    steps: Vec<u64>,
    /// Lines that start with `#`, in ascending order.
    commented: Vec<u64>,
}

impl ExtraRows {
    /// Returns true if the current row is not a job. `previous` is the job above it.
    pub(super) fn skips(&mut self, table: &Table<'_>, id: &str, previous: Option<&JobRow>) -> bool {
        if previous.is_some_and(|job| is_step_of(id, &job.id)) {
            self.steps.push(table.line());
            return true;
        }
        if table.first_cell().starts_with('#') {
            self.commented.push(table.line());
        }
        false
    }

    /// Removes the jobs that were commented out, and reports all omitted rows.
    pub(super) fn finish(self, table: &mut Table<'_>, jobs: &mut Vec<JobRow>) {
        report(table, &self.steps, "job steps");
        // If all rows start with `#`, it is part of the ids.
        if jobs.iter().any(|job| self.commented.binary_search(&job.line).is_err()) {
            jobs.retain(|job| self.commented.binary_search(&job.line).is_err());
            report(table, &self.commented, "commented out with `#`");
        }
        report_repeated_ids(table, jobs);
    }
}

/// Reads all rows with `read`, which returns none for a row to leave out. A last row with totals is left
/// out too. Its sums need not be valid values.
pub(super) fn without_total<T>(
    table: &mut Table<'_>,
    id: Option<Column>,
    mut read: impl FnMut(&Table<'_>, Option<&T>) -> Result<Option<T>, ReadError>,
) -> Result<Vec<T>, ReadError> {
    let mut rows = Vec::new();
    let mut has_row = table.advance()?;
    while has_row {
        let line = table.line();
        let row = read(table, rows.last());
        // In another column, such a word may be a tenant's name.
        let is_labelled =
            is_total(table.text(id)) || (row.is_err() && is_total(table.first_cell()));
        if !is_labelled || rows.is_empty() {
            rows.extend(row?);
            has_row = table.advance()?;
            continue;
        }
        has_row = table.advance()?;
        if has_row {
            rows.extend(row?);
        } else {
            report(table, &[line], "totals");
        }
    }
    Ok(rows)
}

fn is_total(cell: &str) -> bool {
    TOTALS.iter().any(|word| cell.trim_end_matches(':').eq_ignore_ascii_case(word))
}

/// `101.batch` and `101.0` are steps of job `101`.
fn is_step_of(id: &str, job: &str) -> bool {
    let step = id.strip_prefix(job).and_then(|rest| rest.strip_prefix('.'));
    let Some(step) = step.filter(|_| job.starts_with(|c: char| c.is_ascii_digit())) else {
        return false;
    };
    NAMED_STEPS.contains(&step) || step.parse::<u32>().is_ok()
}

fn report(table: &mut Table<'_>, lines: &[u64], what: &str) {
    if let Some(first) = lines.first() {
        let count = lines.len();
        table.warn(*first, &format!("rows that are {what} were left out ({count} in all)"));
    }
}

/// Exports of overlapping periods list some jobs twice. So do retries, so all rows count.
fn report_repeated_ids(table: &mut Table<'_>, jobs: &[JobRow]) {
    let mut sorted: Vec<&JobRow> = jobs.iter().filter(|job| !job.id.is_empty()).collect();
    sorted.sort_by(|a, b| (&a.id, a.submit_s).cmp(&(&b.id, b.submit_s)));
    let repeats = sorted.windows(2).filter(|pair| is_same_submission(pair[0], pair[1]));
    let repeats: Vec<&JobRow> = repeats.map(|pair| pair[1]).collect();
    if let Some(first) = repeats.iter().min_by_key(|job| job.line) {
        let message = format!(
            "job `{}` is listed again with the same `submit_s`; each such row counts as a job ({} in all)",
            first.id,
            repeats.len()
        );
        table.warn(first.line, &message);
    }
}

fn is_same_submission(one: &JobRow, other: &JobRow) -> bool {
    one.id == other.id && one.submit_s == other.submit_s
}

//! Reads the jobs and nodes of trace files.

mod extra_rows;

use std::path::Path;

use crate::read::{Column, KnownColumns, Progress, ReadError, Table};
use crate::trace::extra_rows::ExtraRows;

/// Most GPUs of one job, and of one node.
const GPUS_MAX: u32 = 1 << 20;
/// Columns of a jobs file, and of a nodes file.
const JOB_COLUMNS: &KnownColumns = &KnownColumns {
    numbers: &[
        "gpus",
        "submit_s",
        "duration_s",
        "cpu_milli",
        "mem_mib",
        "gpu_milli",
        "gpus_per_node",
    ],
    texts: &["gpu_type", "job_id", "tenant", "cluster"],
};
const NODE_COLUMNS: &KnownColumns = &KnownColumns {
    numbers: &["gpus", "cpu_milli", "mem_mib"],
    texts: &["node", "gpu_type", "in_gpu_node_list"],
};
/// A whole GPU.
pub const WHOLE: u32 = 1_000;

/// One row of a jobs file. Absent values are zero or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobRow {
    /// The line in the file.
    pub line: u64,
    pub id: String,
    pub tenant: String,
    pub cluster: String,
    pub submit_s: u64,
    /// All GPUs of the gang; zero for a job that needs none.
    pub gpus: u32,
    pub gpus_per_node: u32,
    /// The acceptable types; empty for any.
    pub gpu_types: Vec<String>,
    pub duration_s: Option<u64>,
    pub cpu_milli: u64,
    pub mem_mib: u64,
    /// Thousandths of each GPU; [`WHOLE`] for all of it.
    pub gpu_milli: u32,
}

/// One row of a nodes file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeRow {
    pub line: u64,
    pub name: String,
    pub gpus: u32,
    pub gpu_type: String,
    pub cpu_milli: u64,
    /// Zero if absent.
    pub mem_mib: u64,
    /// The value of column `in_gpu_node_list`.
    pub is_listed: Option<bool>,
}

/// The columns that a protocol requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// GPUs, CPU, memory and shares; no times.
    Shapes,
    /// GPUs and times.
    Times,
}

struct JobColumns {
    gpus: Column,
    submit: Option<Column>,
    duration: Option<Column>,
    cpu: Option<Column>,
    mem: Option<Column>,
    milli: Option<Column>,
    per_node: Option<Column>,
    gpu_type: Option<Column>,
    id: Option<Column>,
    tenant: Option<Column>,
    cluster: Option<Column>,
}

impl JobColumns {
    fn of(table: &Table<'_>, needs: Needs) -> Result<Self, ReadError> {
        let shapes = needs == Needs::Shapes;
        let times = needs == Needs::Times;
        Ok(Self {
            gpus: table.required("gpus")?,
            submit: find_column(table, "submit_s", times)?,
            duration: find_column(table, "duration_s", times)?,
            cpu: find_column(table, "cpu_milli", shapes)?,
            mem: find_column(table, "mem_mib", shapes)?,
            milli: find_column(table, "gpu_milli", shapes)?,
            per_node: table.column("gpus_per_node"),
            gpu_type: table.column("gpu_type"),
            id: table.column("job_id"),
            tenant: table.column("tenant"),
            cluster: table.column("cluster"),
        })
    }
}

fn find_column(
    table: &Table<'_>,
    name: &'static str,
    is_required: bool,
) -> Result<Option<Column>, ReadError> {
    if is_required { table.required(name).map(Some) } else { Ok(table.column(name)) }
}

/// Reads a jobs file.
///
/// # Errors
/// The first invalid row or column of the file.
pub fn read_jobs(
    path: &Path,
    needs: Needs,
    progress: &mut dyn Progress,
) -> Result<Vec<JobRow>, ReadError> {
    let mut table = Table::open(path, JOB_COLUMNS, progress)?;
    let columns = JobColumns::of(&table, needs)?;
    let mut extra = ExtraRows::default();
    let mut jobs = extra_rows::without_total(&mut table, columns.id, |table, previous| {
        if extra.skips(table, table.text(columns.id), previous) {
            return Ok(None);
        }
        job(table, &columns, needs).map(Some)
    })?;
    extra.finish(&mut table, &mut jobs);
    if jobs.is_empty() {
        return Err(table.no_rows());
    }
    Ok(jobs)
}

fn job(table: &Table<'_>, columns: &JobColumns, needs: Needs) -> Result<JobRow, ReadError> {
    let gpus = table.bounded(columns.gpus, 0, GPUS_MAX)?;
    let milli = match columns.milli {
        Some(column) if !table.text(Some(column)).is_empty() => table.bounded(column, 0, WHOLE)?,
        Some(_) | None => WHOLE,
    };
    let per_node = match columns.per_node {
        Some(column) if !table.text(Some(column)).is_empty() => {
            table.bounded(column, 0, GPUS_MAX)?
        }
        Some(_) | None => 0,
    };
    if gpus > 0 && milli == 0 {
        return Err(table.row_fault("a job with GPUs has `gpu_milli` 0"));
    }
    let types = table.text(columns.gpu_type).split('|').map(str::trim);
    Ok(JobRow {
        line: table.line(),
        id: table.text(columns.id).to_owned(),
        tenant: table.text(columns.tenant).to_owned(),
        cluster: table.text(columns.cluster).to_owned(),
        submit_s: number_or_zero(table, columns.submit, needs == Needs::Times)?,
        gpus,
        gpus_per_node: per_node,
        gpu_types: types.filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        duration_s: table.maybe_number(columns.duration)?,
        cpu_milli: number_or_zero(table, columns.cpu, needs == Needs::Shapes)?,
        mem_mib: number_or_zero(table, columns.mem, needs == Needs::Shapes)?,
        gpu_milli: if gpus == 0 { 0 } else { milli },
    })
}

/// An empty value is zero, unless it is required.
fn number_or_zero(
    table: &Table<'_>,
    column: Option<Column>,
    is_required: bool,
) -> Result<u64, ReadError> {
    match column {
        Some(column) if is_required => table.number(column),
        Some(_) | None => Ok(table.maybe_number(column)?.unwrap_or(0)),
    }
}

/// Reads a nodes file.
///
/// # Errors
/// The first invalid row or column of the file.
pub fn read_nodes(path: &Path, progress: &mut dyn Progress) -> Result<Vec<NodeRow>, ReadError> {
    let mut table = Table::open(path, NODE_COLUMNS, progress)?;
    let gpus = table.required("gpus")?;
    let cpu = table.required("cpu_milli")?;
    let name = table.column("node");
    let gpu_type = table.column("gpu_type");
    let mem = table.column("mem_mib");
    let listed = table.column("in_gpu_node_list");
    let nodes = extra_rows::without_total(&mut table, name, |table, _| {
        let is_listed = match table.text(listed) {
            "" => None,
            "1" => Some(true),
            "0" => Some(false),
            other => {
                let reason = format!("column `in_gpu_node_list`: `{other}` is neither 0 nor 1");
                return Err(table.row_fault(reason));
            }
        };
        Ok(Some(NodeRow {
            line: table.line(),
            name: table.text(name).to_owned(),
            gpus: table.bounded(gpus, 0, GPUS_MAX)?,
            gpu_type: table.text(gpu_type).to_owned(),
            cpu_milli: table.number(cpu)?,
            mem_mib: table.maybe_number(mem)?.unwrap_or(0),
            is_listed,
        }))
    })?;
    if nodes.is_empty() {
        return Err(table.no_rows());
    }
    Ok(nodes)
}

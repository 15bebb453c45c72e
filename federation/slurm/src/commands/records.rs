//! The records of `scontrol show`, as lines of `Key=Value`. Keys without a meaning here are absent.

use super::columns::or_null;
use super::job_row::{DEFAULT_PARTITION, JobRow, SharedValues};
use super::node_row::{Amounts, Machine, NodeRow};
use super::times::{long_duration, or_unlimited};

pub(super) fn job(row: &JobRow) -> Vec<String> {
    let SharedValues { spec, script, cluster, user, .. } = &*row.shared;
    let limit = or_unlimited(row.time_limit(), long_duration);
    let dependency = or_null(&row.dependency());
    let requeues = u8::from(spec.retries > 0);
    let required = or_null(&row.passed("nodelist"));
    let mut lines = vec![
        format!("JobId={} {}JobName={}", row.job.number, array_keys(row), row.name()),
        format!("UserId={user} SpillwayId={}", row.job.id),
        format!(
            "Priority={} Account={} QOS={}",
            spec.priority,
            or_null(&cluster.account),
            row.qos()
        ),
        format!("JobState={} Reason={} Dependency={dependency}", row.state(), row.reason()),
        format!(
            "Requeue={requeues} Restarts={} BatchFlag=1 Reboot=0 ExitCode={}",
            row.restarts(),
            row.exit_code()
        ),
        format!("RunTime={} TimeLimit={limit} TimeMin=N/A", long_duration(row.elapsed())),
        format!("SubmitTime={}", row.submit_time()),
        format!("StartTime={} EndTime={}", row.start_time("Unknown"), row.end_time("Unknown")),
        format!("Partition={}", row.partition()),
        format!("ReqNodeList={required} ExcNodeList={}", or_null(&row.passed("exclude"))),
        format!("NodeList={}", row.node_list()),
    ];
    lines.extend(row.started_at().map(|_| format!("BatchHost={}", row.batch_host())));
    lines.extend([
        format!(
            "NumNodes={} NumCPUs={} NumTasks={} CPUs/Task={}",
            row.nodes(),
            row.cpus(),
            row.tasks(),
            script.cpus_per_task.max(1)
        ),
        format!("TRES={}", row.tres().join(",")),
        format!("MinCPUsNode={} MinMemoryNode={}", row.cpus_per_node(), row.memory_per_node()),
        format!("Features={}", or_null(&cluster.constraint)),
        format!("Command={}", or_null(&script.path)),
        format!("WorkDir={}", spec.workdir),
    ]);
    lines.extend((!script.comment.is_empty()).then(|| format!("Comment={}", script.comment)));
    lines.push(format!("StdErr={}", row.stderr()));
    lines.push(format!("StdOut={}", row.stdout()));
    lines.extend((!spec.is_cpu_only()).then(|| format!("TresPerNode={}", row.gres())));
    lines
}

pub(super) fn node(machine: &Machine) -> Vec<String> {
    let Machine { name, address, state, reason, partition, total, used, .. } = machine;
    let mut lines = vec![
        format!("NodeName={name}"),
        format!("CPUAlloc={} CPUEfctv={1} CPUTot={1}", used.cpus, total.cpus),
        format!("Gres={}", machine.gres(*total)),
        format!("NodeAddr={address} NodeHostName={name}"),
        format!("RealMemory={} AllocMem={}", total.memory_mib, used.memory_mib),
        format!("State={}", state.flags()),
        format!("Partitions={DEFAULT_PARTITION},{partition}").trim_end_matches(',').into(),
        format!("CfgTRES={}", tres(*total)),
        format!("AllocTRES={}", tres(*used)),
    ];
    lines.extend((!state.takes_jobs()).then(|| format!("Reason={reason}")));
    lines
}

pub(super) fn partition(row: &NodeRow) -> Vec<String> {
    let nodes = row.sum(|_| 1);
    let cpus = row.sum(|it| it.total.cpus);
    let memory = row.sum(|it| it.total.memory_mib);
    let gpus = row.sum(|it| it.total.gpus);
    vec![
        format!("PartitionName={}", row.partition),
        format!("AllocNodes=ALL Default={}", if row.is_default() { "YES" } else { "NO" }),
        "MaxNodes=UNLIMITED MaxTime=UNLIMITED".into(),
        format!("Nodes={}", row.node_list()),
        format!("State=UP TotalCPUs={cpus} TotalNodes={nodes}"),
        format!("TRES=cpu={cpus},mem={memory}M,node={nodes},gres/gpu={gpus}"),
    ]
}

fn array_keys(row: &JobRow) -> String {
    if row.job.index.is_none() {
        return String::new();
    }
    let keys = format!("ArrayJobId={} ArrayTaskId={} ", row.array_number(), row.index_text());
    match row.shared.spec.array_running_max {
        0 => keys,
        most => format!("{keys}ArrayTaskThrottle={most} "),
    }
}

fn tres(Amounts { cpus, memory_mib, gpus }: Amounts) -> String {
    format!("cpu={cpus},mem={memory_mib}M,gres/gpu={gpus}")
}

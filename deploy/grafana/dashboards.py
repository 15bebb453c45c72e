"""Writes the dashboards beside it. Needs `pip install grafana-foundation-sdk==1769699998!10.1.0`.

Every controller tells what its site has agreed on: `agreed` takes the word of the one that leads, so that no
number is counted three times. What a process did itself is summed over all of them.
"""

from dataclasses import dataclass
from pathlib import Path

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as look
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DataSourceRef,
    VariableOption,
    VariableRefresh,
)

SITE = 'site=~"$site"'
SOURCE = DataSourceRef(type_val="prometheus", uid="$datasource")
LEADS = "and on (job, instance) spillway_raft_is_leader == 1"


def agreed(metric: str, by: str = "", where: str = "") -> str:
    """A number of the site's, as its leader tells it."""
    labels = ", ".join(filter(None, ["site", by]))
    return f"max by ({labels}) ({metric}{{{', '.join(filter(None, [SITE, where]))}}} {LEADS})"


def summed(metric: str, by: str, where: str = "") -> str:
    """What grew in a second, over all processes."""
    matched = ", ".join(filter(None, [SITE, where]))
    return f"sum by ({by}) (rate({metric}{{{matched}}}[$__rate_interval]))"


def quantile(share: float, metric: str, by: str) -> str:
    return f"histogram_quantile({share}, {summed(f'{metric}_bucket', f'{by}, le')})"


@dataclass(frozen=True)
class Panel:
    title: str
    description: str
    queries: dict[str, str]
    unit: str = "short"
    width: int = 12
    is_stacked: bool = False
    is_number: bool = False
    begins_row: str = ""


@dataclass(frozen=True)
class Dashboard:
    name: str
    title: str
    panels: tuple[Panel, ...]


SITES = Dashboard(
    "sites",
    "Spillway: sites and what flows between them",
    (
        Panel(
            "Leader",
            "1 while somebody leads the site.",
            {
                "{{site}}": f"max by (site) (spillway_raft_is_leader{{{SITE}}}) "
                f'or 0 * max by (site) (up{{job="spillway-controller", {SITE}}})',
            },
            width=6,
            is_number=True,
        ),
        Panel(
            "GPUs",
            "All GPUs of the site's nodes, also of those that are drained or silent.",
            {"{{site}}": f"sum by (site) ({agreed('spillway_gpus', 'model, state')})"},
            width=6,
            is_number=True,
        ),
        Panel(
            "Running jobs",
            "Jobs of this home that run, wherever they do.",
            {"{{site}}": agreed("spillway_jobs", where='state="running"')},
            width=6,
            is_number=True,
        ),
        Panel(
            "Waiting jobs",
            "Jobs of this home without a place.",
            {"{{site}}": agreed("spillway_jobs", where='state="queued"')},
            width=6,
            is_number=True,
        ),
        Panel(
            "GPUs by use",
            "What the site's GPUs do: allocated to its own jobs, loaned to a peer's, granted and idle, free.",
            {
                "{{site}} {{model}} {{state}}": agreed("spillway_gpus", "model, state"),
            },
            is_stacked=True,
        ),
        Panel(
            "Jobs at peers",
            "Jobs of the site that a peer runs.",
            {
                "{{site}} → {{peer}}": agreed("spillway_loans_active", "peer", 'role="home"'),
            },
            is_stacked=True,
        ),
        Panel(
            "From the choice of a peer until the job runs there",
            "Half of the jobs, and 95 of 100, took at most this long.",
            {
                "{{site}} → {{peer}} half": quantile(0.5, "spillway_job_handover_seconds", "site, peer"),
                "{{site}} → {{peer}} 95 %": quantile(0.95, "spillway_job_handover_seconds", "site, peer"),
            },
            unit="s",
        ),
        Panel(
            "Peers last heard",
            "Since the leader last heard a peer. Beyond the loan term, jobs there are given up.",
            {"{{site}} hears {{peer}}": agreed("spillway_peer_heard_age_seconds", "peer")},
            unit="s",
        ),
        Panel(
            "Stores that report",
            "1 while the leader hears from the store.",
            {"{{site}} {{store}}": agreed("spillway_store_up", "store")},
            width=8,
            begins_row="Stores",
        ),
        Panel(
            "Space in stores",
            "What a store holds, and what it can still write without evicting files.",
            {
                "{{site}} {{store}} used": agreed("spillway_store_used_bytes", "store"),
                "{{site}} {{store}} available": agreed("spillway_store_available_bytes", "store"),
                "{{site}} {{store}} evictable": agreed("spillway_store_evictable_bytes", "store"),
            },
            unit="bytes",
            width=8,
        ),
        Panel(
            "Inputs of guests",
            "At the limit, further guests wait at their homes.",
            {
                "{{site}} {{store}}": agreed("spillway_store_guest_bytes", "store"),
                "{{site}} {{store}} limit": agreed("spillway_store_guest_max_bytes", "store"),
            },
            unit="bytes",
            width=8,
        ),
    ),
)

QUEUE = Dashboard(
    "queue",
    "Spillway: queue",
    (
        Panel(
            "Jobs by state",
            "Jobs of the site that have not ended.",
            {
                "{{site}} {{state}}": agreed(
                    "spillway_jobs", "state", 'state=~"queued|starting|running|stopping"'
                ),
            },
            is_stacked=True,
        ),
        Panel(
            "Wait for a place",
            "From the submission until a job had a place, by the class of its GPUs.",
            {
                "{{site}} {{class}} half": quantile(0.5, "spillway_job_queue_wait_seconds", "site, class"),
                "{{site}} {{class}} 95 %": quantile(0.95, "spillway_job_queue_wait_seconds", "site, class"),
            },
            unit="s",
        ),
        Panel(
            "From submission to start",
            "Until the job ran, by the site that runs it.",
            {
                "{{site}}, at {{host}} half": quantile(0.5, "spillway_job_start_seconds", "site, host"),
                "{{site}}, at {{host}} 95 %": quantile(0.95, "spillway_job_start_seconds", "site, host"),
            },
            unit="s",
        ),
        Panel(
            "Jobs that ended, an hour",
            "By their last state and by their exit code. `lost` and `refused` were given up.",
            {
                "{{site}} {{state}} {{result}}": "3600 * "
                + summed("spillway_jobs_ended_total", "site, state, result"),
            },
            is_stacked=True,
        ),
        Panel(
            "Longest wait",
            "Since the submission of the job that waits for longest.",
            {"{{site}}": agreed("spillway_job_longest_wait_seconds")},
            unit="s",
        ),
        Panel(
            "Free GPUs",
            "By model. GPUs that are free beside a queue: `federation job why` tells what a job waits for.",
            {"{{site}} {{model}}": agreed("spillway_gpus", "model", 'state="free"')},
        ),
        Panel(
            "Reserved GPUs",
            "Used by whom they are for, idle, or to come.",
            {"{{site}} {{state}}": agreed("spillway_gpus_reserved", "state")},
            is_stacked=True,
        ),
    ),
)

HEALTH = Dashboard(
    "gpus",
    "Spillway: health of GPUs",
    (
        Panel(
            "GPUs by health",
            "What the site knows of its GPUs.",
            {"{{site}} {{health}}": agreed("spillway_gpus_by_health", "health")},
            is_stacked=True,
        ),
        Panel(
            "Nodes by state",
            "`unsound` can start nothing, `suspected` is not heard.",
            {"{{site}} {{state}}": agreed("spillway_agents", "state")},
            is_stacked=True,
        ),
        Panel(
            "GPUs behind others of their make",
            "In what burn-ins measured.",
            {
                "{{site}} slower: {{lag}}": agreed("spillway_gpus_behind", "lag"),
                "{{site}} other results: {{lag}}": agreed("spillway_gpus_differing", "lag"),
            },
        ),
        Panel(
            "Burn-ins, an hour",
            "By what came of them.",
            {
                "{{site}} {{tier}} {{outcome}}": "3600 * "
                + summed("spillway_agent_burn_ins_total", "site, tier, outcome"),
            },
            is_stacked=True,
        ),
        Panel(
            "How long burn-ins take",
            "Half of them took at most this long.",
            {"{{site}} {{tier}}": quantile(0.5, "spillway_agent_burn_in_seconds", "site, tier")},
            unit="s",
        ),
        Panel(
            "Hottest GPUs",
            "As the driver says.",
            {
                "{{Hostname}} GPU {{gpu}}": f"topk(10, DCGM_FI_DEV_GPU_TEMP{{{SITE}}})",
            },
            unit="celsius",
        ),
    ),
)

CONTROLLERS = Dashboard(
    "controllers",
    "Spillway: controllers",
    (
        Panel(
            "Who leads",
            "1 for the leader. None: the site takes no jobs. Two for a moment: one does not know yet.",
            {"{{instance}}": f"spillway_raft_is_leader{{{SITE}}}"},
        ),
        Panel(
            "Elections",
            "The term grows with each.",
            {"{{site}}": f"max by (site) (spillway_raft_term{{{SITE}}})"},
        ),
        Panel(
            "Commands, a second",
            "That the leader agreed on with the others.",
            {"{{site}}": summed("spillway_commit_seconds_count", "site")},
        ),
        Panel(
            "How long a command takes",
            "Until most controllers had it on disk.",
            {
                "{{site}} half": quantile(0.5, "spillway_commit_seconds", "site"),
                "{{site}} 99 %": quantile(0.99, "spillway_commit_seconds", "site"),
            },
            unit="s",
        ),
        Panel(
            "Entries behind the log's end",
            "What a controller has not applied yet, of the longest log of its site.",
            {
                "{{instance}}": f"max by (site) (spillway_raft_log_index{{{SITE}}}) - on (site) "
                f"group_right () spillway_raft_applied_index{{{SITE}}}",
            },
        ),
        Panel(
            "Free disk space",
            "Below 1 GiB a controller soon agrees on nothing.",
            {"{{instance}}": f"spillway_disk_free_bytes{{{SITE}}}"},
            unit="bytes",
        ),
        Panel(
            "Memory",
            "That the process holds.",
            {
                "{{instance}}": f'process_resident_memory_bytes{{job="spillway-controller", {SITE}}}',
            },
            unit="bytes",
        ),
        Panel(
            "Processors",
            "That the process keeps busy.",
            {
                "{{instance}}": "rate(process_cpu_seconds_total"
                f'{{job="spillway-controller", {SITE}}}[$__rate_interval])',
            },
        ),
        Panel(
            "Newest backup",
            "Since a whole one was last read.",
            {"{{site}}": f"min by (site) (spillway_backup_age_seconds{{{SITE}}})"},
            unit="s",
        ),
    ),
)


def query(name: str, expression: str, legend: str) -> prometheus.Dataquery:
    return prometheus.Dataquery().ref_id(name).expr(expression).legend_format(legend).range()


def panel(number: int, it: Panel) -> stat.Panel | timeseries.Panel:
    made: stat.Panel | timeseries.Panel
    if it.is_number:
        newest = common.ReduceDataOptions().calcs(["lastNotNull"])
        made = stat.Panel().height(4).graph_mode(look.BigValueGraphMode.NONE)
        made = made.reduce_options(newest)
    else:
        stacking = look.StackingMode.NORMAL if it.is_stacked else look.StackingMode.NONE
        made = (
            timeseries.Panel()
            .height(8)
            .min(0)
            .fill_opacity(30 if it.is_stacked else 0)
            .stacking(common.StackingConfig().mode(stacking).group("A"))
            .tooltip(common.VizTooltipOptions().mode(look.TooltipDisplayMode.MULTI))
        )
    made = made.title(it.title).description(it.description).span(it.width).unit(it.unit)
    made = made.id(number).datasource(SOURCE)
    for name, (legend, expression) in zip("ABC", it.queries.items(), strict=False):
        made = made.with_target(query(name, expression, legend))
    return made


def build(it: Dashboard) -> str:
    sites = (
        dashboard.QueryVariable("site")
        .label("Site")
        .datasource(SOURCE)
        .query("label_values(spillway_build_info, site)")
        .refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
        .multi(multi=True)
        .include_all(include_all=True)
        .all_value(".*")
        .current(VariableOption(selected=True, text=["All"], value=["$__all"]))
    )
    made = (
        dashboard.Dashboard(it.title)
        .uid(f"spillway-{it.name}")
        .tags(["spillway"])
        .time("now-6h", "now")
        .refresh("30s")
        .tooltip(DashboardCursorSync.CROSSHAIR)
        .with_variable(dashboard.DatasourceVariable("datasource").type("prometheus"))
        .with_variable(sites)
    )
    for number, one in enumerate(it.panels, start=1):
        if one.begins_row:
            made = made.with_row(dashboard.Row(one.begins_row).id(len(it.panels) + number))
        made = made.with_panel(panel(number, one))
    return JSONEncoder(sort_keys=True, indent=2).encode(made.build()) + "\n"


def main() -> None:
    for it in (SITES, QUEUE, HEALTH, CONTROLLERS):
        Path(__file__).with_name(f"{it.name}.json").write_text(build(it), encoding="utf-8")


if __name__ == "__main__":
    main()

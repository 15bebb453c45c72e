//! Validates a raw scenario file and converts it to scenarios.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path as FilePath, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use specs::job::{
    Colocation, GPUS_PER_NODE_MAX, MIN_RUN_DEFAULT, PRIORITY_MAX, ResumePolicy, TopologyLevel,
};
use specs::jobfile::shell_syntax::refuse_in_path;
use specs::jobfile::{API_VERSION, JobFileError, Path, span_or_hint};
use specs::quota::Limit;
use specs::text::error_chain;
use specs::unit::{GpuCount, Millis};

use super::raw::{
    RawCase, RawCheckpoint, RawFailures, RawFile, RawLayout, RawLending, RawPolicy, RawPower,
    RawQuota, RawSite, RawSpec, RawTogether, RawWorkload,
};
use super::{CASES_MAX, Case, Simulation};
use crate::read::{Progress, ReadError};
use crate::simulate::error::LOAD_MAX;
use crate::simulate::failures::{FAILURE_RATE_MAX, FAILURE_SPAN_MAX, NodeFailures};
use crate::simulate::prices::{Prices, read_prices};
use crate::simulate::scenario::{
    Elasticity, JobFilter, JobOptions, PlannerPolicy, Scenario, Source,
};
use crate::simulate::site_setup::{Lending, NodeLayout, SITE_NODES_MAX, SiteSetup, class};
use crate::simulate::sweep::Knob;
use crate::simulate::work::CheckpointCycle;
use crate::trace::{JobRow, Needs, read_jobs};

pub(super) const KIND: &str = "Simulation";
/// The default of `--look`.
const POLL_INTERVAL: Millis = Millis(30_000);
/// The default of `--repair-time`.
const REPAIR: Millis = Millis(86_400_000);
/// The default of `--watts-per-gpu`.
const WATTS_PER_GPU: f64 = 1_000.0;
const WATTS_MAX: f64 = 100_000.0;
const PUE_MAX: f64 = 10.0;

type Converted<T> = Result<T, JobFileError>;

fn invalid(path: Path, reason: impl Into<String>) -> JobFileError {
    JobFileError::new(path, reason)
}

/// The path of a field of the object at `path`.
fn field(path: &Path, name: &str) -> Path {
    path.clone().key(name)
}

fn parse<T: FromStr>(path: Path, text: &str) -> Converted<T>
where
    T::Err: Display,
{
    text.parse().map_err(|error: T::Err| invalid(path, error.to_string()))
}

fn count(path: Path, written: u64, least: u32, most: u32) -> Converted<u32> {
    let number = u32::try_from(written).ok().filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| invalid(path, format!("{written} is not between {least} and {most}")))
}

fn count_or(path: Path, written: Option<u64>, default: u32) -> Converted<u32> {
    written.map_or(Ok(default), |written| count(path, written, 0, u32::MAX))
}

fn span(path: Path, written: &str) -> Converted<Millis> {
    span_or_hint(written)
        .map_err(|hint| invalid(path, format!("`{written}` is not a duration")).with_hint(hint))
}

fn decimal(path: Path, written: Option<f64>, least: f64, most: f64) -> Converted<Option<f64>> {
    match written {
        Some(number) if !(least..=most).contains(&number) => {
            Err(invalid(path, format!("{number} is not between {least} and {most}")))
        }
        Some(_) | None => Ok(written),
    }
}

/// The file that `key` names, relative to the scenario's folder.
fn file_at(key: &Path, folder: &FilePath, name: &str) -> Converted<PathBuf> {
    let file = folder.join(name);
    if !file.exists() {
        refuse_in_path(key, name)?;
    }
    Ok(file)
}

/// Wraps the error of another file, including its causes.
fn file_error(path: Path, error: &ReadError) -> JobFileError {
    invalid(path, error_chain(error))
}

pub(super) fn simulation(
    raw: RawFile,
    folder: &FilePath,
    progress: &mut dyn Progress,
) -> Converted<Simulation> {
    for (key, written, known) in
        [("apiVersion", &raw.api_version, API_VERSION), ("kind", &raw.kind, KIND)]
    {
        if written != known {
            let reason = format!("`{written}` is not known to this version");
            return Err(invalid(Path::of(key), reason).with_hint(format!("write `{known}`")));
        }
    }
    let spec = raw.spec;
    let base = Scenario {
        sites: sites(&spec.sites)?,
        sources: Vec::new(),
        load: Vec::new(),
        shift: Vec::new(),
        policy: policy(&Path::of("spec.policy"), &spec.policy, PlannerPolicy::default())?,
        poll_interval: poll_interval(spec.look.as_deref())?,
        prices: prices(&spec, folder, progress)?,
        failures: failures(&Path::of("spec.failures"), spec.failures.as_ref())?,
        seed: spec.seed.unwrap_or(1),
    };
    let base =
        Scenario { sources: sources(&spec.workload, &base.sites, folder, progress)?, ..base };
    let cases = cases(&spec.compare, &base)?;
    Ok(Simulation {
        name: raw.metadata.name,
        notes: notes(&cases),
        cases,
        html: spec.html.map(|name| file_at(&Path::of("spec.html"), folder, &name)).transpose()?,
    })
}

/// The notes of all cases, each once.
fn notes(cases: &[Case]) -> Vec<String> {
    let mut notes: Vec<String> = Vec::new();
    for case in cases {
        for note in case.scenario.notes() {
            if !notes.contains(&note) {
                notes.push(note);
            }
        }
    }
    notes
}

fn poll_interval(written: Option<&str>) -> Converted<Millis> {
    let path = Path::of("spec.look");
    let interval = written.map_or(Ok(POLL_INTERVAL), |text| span(path.clone(), text))?;
    if interval < Millis(1_000) {
        return Err(invalid(path, "is shorter than a second"));
    }
    Ok(interval)
}

fn sites(written: &[RawSite]) -> Converted<Vec<SiteSetup>> {
    let path = Path::of("spec.sites");
    if written.is_empty() {
        return Err(invalid(path, "there is no site"));
    }
    let sites = written.iter().enumerate().map(|(nth, raw)| site(&path.clone().index(nth), raw));
    let sites: Vec<SiteSetup> = sites.collect::<Converted<_>>()?;
    for (nth, site) in sites.iter().enumerate() {
        if sites[..nth].iter().any(|other| other.name == site.name) {
            let path = path.clone().index(nth).key("name");
            return Err(invalid(path, format!("site `{}` is there twice", site.name)));
        }
    }
    for (nth, raw) in written.iter().enumerate() {
        for (rule, lending) in raw.lend.iter().flatten().enumerate() {
            let Some(to) = &lending.to else { continue };
            if !sites.iter().any(|site| site.name.as_str() == to) {
                let path = path.clone().index(nth).key("lend").index(rule).key("to");
                return Err(no_site(path, to, &sites));
            }
        }
    }
    Ok(sites)
}

fn no_site(path: Path, name: &str, sites: &[SiteSetup]) -> JobFileError {
    let has: Vec<&str> = sites.iter().map(|site| site.name.as_str()).collect();
    invalid(path, format!("there is no site `{name}`; there are: {}", has.join(", ")))
}

fn site(path: &Path, raw: &RawSite) -> Converted<SiteSetup> {
    let class = raw.gpu_class.as_deref().map(class).transpose();
    let class = class.map_err(|reason| invalid(field(path, "gpuClass"), reason))?;
    let mut site = SiteSetup::new(
        parse(field(path, "name"), &raw.name)?,
        count(field(path, "nodes"), raw.nodes, 0, SITE_NODES_MAX)?,
        count(field(path, "gpusPerNode"), raw.gpus_per_node, 1, GPUS_PER_NODE_MAX)?,
        class,
    );
    if let Some(rules) = &raw.lend {
        let rules = rules.iter().enumerate();
        let rules = rules.map(|(nth, raw)| lending(&field(path, "lend").index(nth), raw));
        site.lend = rules.collect::<Converted<_>>()?;
    }
    if let Some(busy) = &raw.busy {
        site.busy = parse(field(path, "busy"), &busy.0)?;
    }
    site.recalls = raw.recalls.unwrap_or(false);
    site.layout = layout(&field(path, "layout"), &raw.layout)?;
    Ok(site)
}

fn lending(path: &Path, raw: &RawLending) -> Converted<Lending> {
    Ok(Lending {
        to: raw.to.as_deref().map(|text| parse(field(path, "to"), text)).transpose()?,
        gpus: parse(field(path, "gpus"), &raw.gpus.0)?,
        keep_free: count_or(field(path, "keepFree"), raw.keep_free, 0)?,
    })
}

fn layout(path: &Path, raw: &RawLayout) -> Converted<NodeLayout> {
    Ok(NodeLayout {
        nodes_per_domain: unit_size(field(path, "nodesPerDomain"), raw.nodes_per_domain)?,
        nodes_per_rack: unit_size(field(path, "nodesPerRack"), raw.nodes_per_rack)?,
        nodes_per_hall: unit_size(field(path, "nodesPerHall"), raw.nodes_per_hall)?,
    })
}

fn unit_size(path: Path, written: Option<u64>) -> Converted<u32> {
    written.map_or(Ok(0), |nodes| count(path, nodes, 1, SITE_NODES_MAX))
}

fn prices(
    spec: &RawSpec,
    folder: &FilePath,
    progress: &mut dyn Progress,
) -> Converted<Option<Prices>> {
    let mut prices = match &spec.prices {
        Some(file) => {
            let read =
                read_prices(&file_at(&Path::of("spec.prices"), folder, file)?, 1_000, progress);
            Some(read.map_err(|fault| file_error(Path::of("spec.prices"), &fault))?)
        }
        None => None,
    };
    for (nth, site) in spec.sites.iter().enumerate() {
        let path = Path::of("spec.sites").index(nth).key("power");
        power(&path, site, &mut prices)?;
    }
    Ok(prices)
}

fn power(path: &Path, site: &RawSite, prices: &mut Option<Prices>) -> Converted<()> {
    let RawPower { watts_per_gpu, pue, eur_per_kwh, kg_co2_per_kwh } = site.power;
    let name = parse(path.clone(), &site.name)?;
    let watts = decimal(field(path, "wattsPerGpu"), watts_per_gpu, 0.0, WATTS_MAX)?
        .unwrap_or(WATTS_PER_GPU);
    let watts = watts * decimal(field(path, "pue"), pue, 1.0, PUE_MAX)?.unwrap_or(1.0);
    let carbon = decimal(field(path, "kgCo2PerKwh"), kg_co2_per_kwh, 0.0, 100.0)?;
    let flat = decimal(field(path, "eurPerKwh"), eur_per_kwh, -1_000.0, 1_000.0)?;
    if let Some(eur) = flat {
        let prices = prices.get_or_insert_with(|| Prices::new(1_000));
        if prices.has(&name) {
            return Err(invalid(
                field(path, "eurPerKwh"),
                "the price file already has prices for this site",
            )
            .with_hint("leave one of them out"));
        }
        prices.set_flat(&name, eur, carbon);
    }
    match prices {
        Some(prices) if prices.has(&name) => {
            prices.set_watts(&name, watts);
            if let Some(carbon) = carbon {
                prices.set_carbon(&name, carbon);
            }
            Ok(())
        }
        Some(_) | None if watts_per_gpu.is_some() || pue.is_some() || carbon.is_some() => {
            Err(invalid(path.clone(), "there is no price of electricity for this site")
                .with_hint("give `eurPerKwh`, or name a file with `spec.prices`"))
        }
        Some(_) | None => Ok(()),
    }
}

fn sources(
    written: &[RawWorkload],
    sites: &[SiteSetup],
    folder: &FilePath,
    progress: &mut dyn Progress,
) -> Converted<Vec<Source>> {
    if written.is_empty() {
        return Err(invalid(Path::of("spec.workload"), "there are no jobs"));
    }
    let mut files: BTreeMap<PathBuf, Arc<Vec<JobRow>>> = BTreeMap::new();
    let mut sources = Vec::new();
    for (nth, raw) in written.iter().enumerate() {
        let path = Path::of("spec.workload").index(nth);
        let file = file_at(&field(&path, "jobs"), folder, &raw.jobs)?;
        let rows = match files.get(&file) {
            Some(rows) => rows.clone(),
            None => {
                let read = read_jobs(&file, Needs::Times, progress);
                let rows = read.map_err(|fault| file_error(field(&path, "jobs"), &fault))?;
                files.entry(file.clone()).or_insert(Arc::new(rows)).clone()
            }
        };
        let home = match &raw.home {
            Some(name) => sites.iter().find(|site| site.name.as_str() == name),
            None => sites.first(),
        };
        let home = home.ok_or_else(|| {
            no_site(field(&path, "home"), raw.home.as_deref().unwrap_or_default(), sites)
        })?;
        sources.push(Source {
            home: home.name.clone(),
            path: file.display().to_string(),
            rows,
            filter: filter(&path, raw)?,
            options: options(&path, raw)?,
        });
    }
    Ok(sources)
}

fn filter(path: &Path, raw: &RawWorkload) -> Converted<JobFilter> {
    let all = JobFilter::default();
    let filter = JobFilter {
        of: raw.only.clone(),
        from: raw.from.unwrap_or(all.from),
        to: raw.to.unwrap_or(all.to),
        gpus_min: count_or(field(path, "gpusMin"), raw.gpus_min, all.gpus_min)?,
        gpus_max: count_or(field(path, "gpusMax"), raw.gpus_max, all.gpus_max)?,
        load: decimal(field(path, "load"), raw.load, 0.0, LOAD_MAX)?.unwrap_or(all.load),
        shift: raw
            .shift
            .as_deref()
            .map_or(Ok(all.shift), |text| span(field(path, "shift"), text))?,
    };
    if filter.from > filter.to {
        return Err(invalid(field(path, "to"), format!("comes before `from`, {}", filter.from)));
    }
    if filter.gpus_min > filter.gpus_max {
        return Err(invalid(
            field(path, "gpusMax"),
            format!("is less than `gpusMin`, {}", filter.gpus_min),
        ));
    }
    Ok(filter)
}

fn options(path: &Path, raw: &RawWorkload) -> Converted<JobOptions> {
    let priority =
        raw.priority.map(|priority| count(field(path, "priority"), priority, 0, PRIORITY_MAX));
    let together = raw.together.as_ref().map(|raw| together(&field(path, "together"), raw));
    let elastic = elasticity(&field(path, "elastic"), raw)?;
    Ok(JobOptions {
        priority: priority.transpose()?,
        preemptible: raw.preemptible,
        resume: elastic.map(|_| ResumePolicy { at_any_site: true, min_run: MIN_RUN_DEFAULT }),
        elastic,
        together: together.transpose()?,
        start_up: delay(field(path, "startUp"), raw.start_up.as_deref())?,
        checkpoints: checkpoints(&field(path, "checkpoint"), raw.checkpoint.as_ref())?,
    })
}

fn elasticity(path: &Path, workload: &RawWorkload) -> Converted<Option<Elasticity>> {
    let Some(raw) = &workload.elastic else { return Ok(None) };
    if workload.preemptible == Some(false) {
        return Err(invalid(path.clone(), "each change of size stops a job")
            .with_hint("remove `preemptible: false`"));
    }
    Ok(Some(Elasticity {
        min: count(field(path, "min"), raw.min, 1, SITE_NODES_MAX)?,
        step: count(field(path, "step"), raw.step.unwrap_or(1), 1, SITE_NODES_MAX)?,
    }))
}

fn failures(path: &Path, raw: Option<&RawFailures>) -> Converted<Option<NodeFailures>> {
    let Some(raw) = raw else { return Ok(None) };
    decimal(field(path, "rate"), Some(raw.rate), 0.0, FAILURE_RATE_MAX)?;
    Ok(Some(NodeFailures {
        rate: raw.rate,
        repair: delay(field(path, "repair"), raw.repair.as_deref())?.unwrap_or(REPAIR),
        fence: delay(field(path, "fence"), raw.fence.as_deref())?,
    }))
}

fn checkpoints(path: &Path, raw: Option<&RawCheckpoint>) -> Converted<Option<CheckpointCycle>> {
    let Some(raw) = raw else { return Ok(None) };
    let every = delay(field(path, "every"), Some(&raw.every.0))?.unwrap_or_default();
    if every == Millis::ZERO {
        return Err(invalid(field(path, "every"), "must not be zero"));
    }
    let save = delay(field(path, "save"), raw.save.as_deref())?.unwrap_or_default();
    Ok(Some(CheckpointCycle { every, save }))
}

fn delay(path: Path, written: Option<&str>) -> Converted<Option<Millis>> {
    let delay = written.map(|text| span(path.clone(), text)).transpose()?;
    if delay > Some(FAILURE_SPAN_MAX) {
        return Err(invalid(path, "is longer than a year"));
    }
    Ok(delay)
}

fn together(path: &Path, raw: &RawTogether) -> Converted<Colocation> {
    let level = match raw.same.as_str() {
        "domain" => TopologyLevel::Domain,
        "rack" => TopologyLevel::Rack,
        "hall" => TopologyLevel::Hall,
        other => {
            let reason = format!("`{other}` is not one of domain, rack, hall");
            return Err(invalid(field(path, "same"), reason));
        }
    };
    let required = match raw.how.as_deref() {
        None | Some("prefer") => false,
        Some("require") => true,
        Some(other) => {
            let reason = format!("`{other}` is not one of prefer, require");
            return Err(invalid(field(path, "how"), reason));
        }
    };
    Ok(Colocation { level, required, group_nodes: 0 })
}

/// Overrides the fields of `policy` that `raw` sets.
fn policy(path: &Path, raw: &RawPolicy, mut policy: PlannerPolicy) -> Converted<PlannerPolicy> {
    if raw.spill == Some(false) && raw.spill_after.is_some() {
        return Err(invalid(field(path, "spillAfter"), "jobs never leave: `spill` is false"));
    }
    match (raw.spill, &raw.spill_after) {
        (Some(false), _) => policy.spill_after = None,
        (_, Some(text)) => policy.spill_after = Some(span(field(path, "spillAfter"), text)?),
        (Some(true), None) => policy.spill_after = policy.spill_after.or(Some(Millis(0))),
        (None, None) => {}
    }
    if let Some(text) = &raw.patience {
        policy.patience = Some(span(field(path, "patience"), text)?);
    }
    policy.preempts = raw.preemption.unwrap_or(policy.preempts);
    policy.resizes = raw.resizing.unwrap_or(policy.resizes);
    if let Some(quota) = &raw.quota {
        policy.quotas.clear();
        for (name, raw) in quota {
            policy.quotas.push((name.clone(), limit(&field(path, "quota").key(name), raw)?));
        }
    }
    Ok(policy)
}

fn limit(path: &Path, raw: &RawQuota) -> Converted<Limit> {
    let guaranteed = count_or(field(path, "guaranteed"), raw.guaranteed, 0)?;
    let max = raw.max.map(|max| count(field(path, "max"), max, 0, u32::MAX)).transpose()?;
    if max.is_none() && guaranteed == 0 {
        return Err(invalid(path.clone(), "limits nothing").with_hint("give `guaranteed` or `max`"));
    }
    if max.is_some_and(|max| max < guaranteed) {
        let reason = format!("is less than `guaranteed`, {guaranteed}");
        return Err(invalid(field(path, "max"), reason));
    }
    Ok(Limit { class: None, guaranteed: GpuCount(guaranteed), max: max.map(GpuCount) })
}

fn cases(written: &[RawCase], base: &Scenario) -> Converted<Vec<Case>> {
    let path = Path::of("spec.compare");
    if written.len() > CASES_MAX {
        let reason = format!("{} cases are more than {CASES_MAX}", written.len());
        return Err(invalid(path, reason));
    }
    if written.is_empty() {
        return Ok(vec![Case { name: "as set".to_owned(), scenario: base.clone() }]);
    }
    let mut cases: Vec<Case> = Vec::new();
    for (nth, raw) in written.iter().enumerate() {
        let path = path.clone().index(nth);
        if raw.name.is_empty() || cases.iter().any(|case| case.name == raw.name) {
            return Err(invalid(path.key("name"), "is empty, or is used by another case"));
        }
        let mut scenario = base.clone();
        scenario.policy = policy(&field(&path, "policy"), &raw.policy, scenario.policy)?;
        scenario.failures =
            failures(&field(&path, "failures"), raw.failures.as_ref())?.or(base.failures);
        for (knob, value) in &raw.set {
            let path = field(&path, "set").key(knob);
            let knob: Knob = parse(path.clone(), knob)?;
            scenario =
                knob.set_text(&scenario, &value.0).map_err(|reason| invalid(path, reason))?;
        }
        cases.push(Case { name: raw.name.clone(), scenario });
    }
    Ok(cases)
}

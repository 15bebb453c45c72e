//! Batch scripts whose nodes and GPUs depend on the size of a node.

use std::sync::Arc;

use federation_core::{
    Command, DrainNode, Principal, Reply, ReshapeJobs, fit_to_site, script_remark,
};
use specs::fault::Fault;
use specs::id::JobId;
use specs::job::JobSpec;
use specs::job::batch_script::BatchScript;
use specs::job::cluster_options::ClusterOptions;
use specs::job::script_resources::{ScriptResources, ScriptShape};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;

use super::launch::support_all_features;
use super::loan_requirements::{exchange, nodes_of};
use super::restarts::{end_ranks, restart, stopped};
use crate::common::{Site, gang};

/// Has the nodes `n1`, `n2` and so on, with these numbers of GPUs.
fn site_of(name: &str, sizes: &[u16]) -> Site {
    let mut site =
        Site::builder(name).version(ClusterVersion::SLURM_COMMANDS).check_capacity().build();
    for (number, gpus) in (1..).zip(sizes) {
        add_node(&mut site, &format!("n{number}"), *gpus);
    }
    site
}

fn add_node(site: &mut Site, name: &str, gpus: u16) {
    let facts = NodeFacts { cpu_milli: 16_000, memory_mib: 64_000, ..NodeFacts::default() };
    site.add_node_with(name, "b200", gpus, facts);
    support_all_features(site, name);
}

fn script(resources: ScriptResources) -> JobSpec {
    let script = BatchScript { resources: Some(resources), ..BatchScript::default() };
    let shape = script.shape(None).unwrap();
    let mut spec = JobSpec { script: Some(Box::new(script)), ..gang(1, 1) };
    spec.launch.0.starts_on_first = true;
    spec.with_shape(shape)
}

fn total(gpus: u32) -> JobSpec {
    script(ScriptResources { gpus, ..ScriptResources::default() })
}

fn exclusive() -> JobSpec {
    script(ScriptResources { is_exclusive: true, ..ScriptResources::default() })
}

fn fitted(site: &mut Site, spec: JobSpec) -> Result<JobSpec, Fault> {
    let user = Principal::administrator("ada".parse().unwrap());
    let now = site.instant();
    fit_to_site(&site.state, &mut site.leader, now, &user, Arc::new(spec)).map(Arc::unwrap_or_clone)
}

fn submit(site: &mut Site, id: u128, spec: JobSpec) -> Reply {
    let spec = fitted(site, spec).unwrap();
    let reply = site.submit(id, spec);
    site.poll();
    reply
}

/// The nodes, and the GPUs of each.
fn size(site: &Site, id: u128) -> [u32; 2] {
    let spec = site.state.jobs.get(&JobId(id)).unwrap().spec();
    [spec.nodes, spec.gpus_per_node.0]
}

#[test]
fn a_total_takes_the_fewest_free_nodes() {
    let mut site = site_of("berlin", &[4, 4, 8]);
    let array = JobSpec { array: 3, ..total(8) };
    submit(&mut site, 1, array);
    assert_eq!(site.holding([1, 2, 3]), [1, 2]);
    assert_eq!([size(&site, 1), size(&site, 2)], [[1, 8], [2, 4]]);
}

#[test]
fn an_exclusive_script_gets_all_gpus_of_its_node_within_its_quota() {
    let mut site = site_of("berlin", &[2, 8]);
    site.set_quota("ada", None, 0, 9);
    submit(&mut site, 1, exclusive());
    submit(&mut site, 2, exclusive());
    assert_eq!(site.holding([1, 2]), [1]);
    site.set_quota("ada", None, 0, 10);
    site.poll();
    assert_eq!(site.holding([1, 2]), [1, 2]);
    assert_eq!([size(&site, 1), size(&site, 2)], [[1, 2], [1, 8]]);
}

#[test]
fn an_exclusive_script_restarts_on_a_larger_node() {
    let mut site = site_of("berlin", &[2, 8]);
    submit(&mut site, 1, exclusive());
    site.start(1);
    let drain = DrainNode { node: "n1".parse().unwrap(), drain: true, note: None };
    site.apply(Command::DrainNode(drain));
    restart(&mut site, 1, 1);
    end_ranks(&mut site, &[stopped()]);
    assert_eq!(site.holding([1]), []);
    site.poll();
    assert_eq!(site.holding([1]), [1]);
    assert_eq!(size(&site, 1), [1, 2]);
}

#[test]
fn an_exclusive_gang_mixes_node_sizes_only_if_it_must() {
    for (nodes, gpus) in [(2, 4), (3, 2)] {
        let mut site = site_of("berlin", &[2, 4, 4]);
        let resources =
            ScriptResources { nodes_min: nodes, is_exclusive: true, ..ScriptResources::default() };
        let spec = fitted(&mut site, script(resources)).unwrap();
        assert_eq!(script_remark(&site.state, &spec).contains("too few nodes"), nodes == 3);
        submit(&mut site, 1, spec);
        assert_eq!(site.holding([1]), [1]);
        assert_eq!(size(&site, 1), [nodes, gpus]);
    }
}

#[test]
fn a_script_with_all_memory_is_alone_on_its_node() {
    let mut site = site_of("berlin", &[4]);
    let resources =
        ScriptResources { gpus_per_node: 1, takes_all_memory: true, ..ScriptResources::default() };
    submit(&mut site, 1, script(resources));
    submit(&mut site, 2, total(1));
    assert_eq!(site.holding([1, 2]), [1]);
    assert_eq!(size(&site, 1), [1, 1]);
}

#[test]
fn a_waiting_script_takes_the_shape_of_a_peers_nodes() {
    let mut berlin = site_of("berlin", &[4]);
    let mut giga = site_of("giga", &[2, 2]);
    berlin.join("giga");
    giga.join("berlin");
    submit(&mut berlin, 1, total(4));
    submit(&mut berlin, 2, total(4));
    assert_eq!(size(&berlin, 2), [1, 4]);
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 2), ["n1", "n2"]);
}

#[test]
fn a_script_takes_the_gpus_of_a_node_that_joins_later() {
    let mut site = site_of("berlin", &[]);
    submit(&mut site, 1, exclusive());
    add_node(&mut site, "n1", 4);
    site.now += 1_000;
    site.poll();
    site.poll();
    assert_eq!(site.holding([1]), [1]);
    assert_eq!(size(&site, 1), [1, 4]);
}

#[test]
fn a_repeated_submission_finds_its_reshaped_job() {
    let mut site = site_of("berlin", &[4, 4, 8]);
    submit(&mut site, 1, total(8));
    submit(&mut site, 2, total(8));
    assert_eq!(size(&site, 2), [2, 4]);
    assert!(matches!(submit(&mut site, 2, total(8)), Reply::Jobs { repeated: true, .. }));
    assert!(matches!(submit(&mut site, 2, total(4)), Reply::Refused(_)));
}

#[test]
fn a_placed_script_and_a_stored_job_keep_their_shapes() {
    let mut site = site_of("berlin", &[8]);
    let mut stored = total(8);
    stored.script.as_mut().unwrap().resources = None;
    submit(&mut site, 1, total(8));
    submit(&mut site, 2, stored);
    let shape = ScriptShape { nodes: 2, gpus_per_node: 4, cpus: 0, memory_mib: 0 };
    let reshape = ReshapeJobs::new(shape, vec![JobId(1), JobId(2)]);
    assert!(matches!(site.apply(Command::ReshapeJobs(reshape)), Reply::NoOp(_)));
}

#[test]
fn a_node_list_is_refused_if_it_names_a_node_of_the_site() {
    let mut site = site_of("berlin", &[1, 1]);
    for (list, is_refused) in
        [("n2", true), ("a,n[7,1-3]", true), ("n[5,2]", true), ("n[3-9]", false)]
    {
        let passed = [("nodelist".into(), list.into())].into();
        let cluster = Some(Box::new(ClusterOptions { passed, ..ClusterOptions::default() }));
        let spec = JobSpec { cluster, ..total(1) };
        assert!(script_remark(&site.state, &spec).ends_with("no Slurm engine: --nodelist"));
        assert_eq!(fitted(&mut site, spec).is_err(), is_refused, "{list}");
    }
}

#[test]
fn a_script_excludes_the_nodes_of_the_site_that_it_names() {
    let mut site = site_of("berlin", &[1, 1]);
    site.raise_to(ClusterVersion::V35);
    let passed = [("exclude".into(), "login,n[2-9]".into())].into();
    let cluster = Some(Box::new(ClusterOptions { passed, ..ClusterOptions::default() }));
    let spec = fitted(&mut site, JobSpec { cluster, ..total(1) }).unwrap();
    assert_eq!(spec.excluded_nodes, ["n2".parse().unwrap()]);
    assert_eq!(script_remark(&site.state, &spec), "");
}

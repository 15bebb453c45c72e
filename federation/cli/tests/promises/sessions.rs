//! Shells and ports in running jobs. Most tests need terminals and sockets, and are in
//! `federation/e2e`.

use crate::promises::harness::cluster::{PATIENCE, SitePlan, World};
use crate::promises::harness::registry::{HOST, PASSWORD, Registry};
use crate::promises::harness::user::User;
use crate::promises::images::{site_without_nodes, submit};

#[test]
fn commands_and_terminals_work_at_home_and_at_a_peer() {
    World::new().run_python("sessions", "test_commands");
}

#[test]
fn forwarded_ports_reach_only_their_job_and_follow_it() {
    World::new().run_python("sessions", "test_ports");
}

#[test]
fn sessions_are_authorized_audited_and_closed() {
    World::new().run_python("sessions", "test_access");
}

#[test]
fn command_runs_in_the_container_of_its_job() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut site =
        site_without_nodes(&world, SitePlan { has_store: true, ..SitePlan::small("berlin") });
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    registry.push("private:1", "echo weights >model");
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    let image = format!("{HOST}/private:1");
    let id = submit(&site, &image, "sleep 1000", &[]);
    site.await_state(&id, "running", PATIENCE);

    let script =
        "cat /model; id -u; tty; stty size </dev/tty; echo $SPILLWAY_JOB_ID >/dev/stderr; exit 3";
    let result = site.run(&["job", "exec", &id, "--tty", "--", "sh", "-c", script]);
    assert_eq!(result.code, 3, "{result:?}");
    assert_eq!(result.out, format!("weights\r\n0\r\n/dev/pts/0\r\n24 80\r\n{id}\r\n"));

    let line = format!("job run --interactive --account=acme --image={image}");
    assert_eq!(User::admin(&site).run_with_input(&line, "cat /model").success(), "weights\n");
}

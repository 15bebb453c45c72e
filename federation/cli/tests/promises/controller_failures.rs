//! Controller failures: killed leaders, and outages of all controllers of a site.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::promises::harness::cluster::{
    CommandResult, FEDERATION, PATIENCE, Pair, Site, SitePlan, World, free_address,
};
use crate::promises::harness::process::{Daemon, await_some, await_that};
use crate::promises::harness::work::{FOR_EVER, Work};

/// Kills a site's leader, and prints how long it takes until the site admits a job.
fn commit_after_leader_is_killed(site: &mut Site<'_>, what: &str) -> usize {
    let file = site.world.job_file(Work { spill: false, ..Work::new("next", 1, 1) });
    let killed = site.kill_leader();
    let begun = Instant::now();
    site.run_with_retries(&["job", "run", &file, "-o", "name"]);
    let span = begun.elapsed();
    eprintln!("{what}: the next commit came {span:?} after the leader was killed");
    killed
}

#[test]
fn killing_the_leaders_of_home_and_host_restarts_no_spilled_job() {
    let world = World::new();
    let mut pair = world.federation(3, &[]);
    pair.fill_home();
    let ids = pair.spill(&["long", "short", "other"].map(|name| Work::new(name, 2, FOR_EVER)));
    let home = commit_after_leader_is_killed(&mut pair.home, "home");
    world.finish(&ids[1]);
    let host = commit_after_leader_is_killed(&mut pair.host, "host");
    pair.home.controllers[home].daemon.start();
    pair.host.controllers[host].daemon.start();
    for id in &ids {
        world.finish(id);
        pair.home.assert_first_attempt_succeeded(id);
    }
    let witness = world.witness();
    witness.assert_no_overlap();
    for id in &ids {
        assert_eq!(witness.attempt(id, 1).unwrap().ends, 1);
    }
}

#[test]
fn two_hundred_acknowledged_jobs_survive_killing_all_controllers() {
    const JOBS: usize = 200;
    const CLIENTS: usize = 4;
    let world = World::new();
    let plan = SitePlan { controllers: 3, ..SitePlan::small("berlin") };
    let mut site = world.site(plan);
    let filler = site.submit(Work::new("filler", 2, FOR_EVER));
    site.await_running(&filler, 1, PATIENCE);
    let file = world.job_file(Work::new("many", 2, 1));
    let submit = |nth: usize| {
        let request = format!("request-{nth}");
        let args = ["job", "run", &file, "-o", "name", "--request-id", &request];
        site.run_with_retries(&args).trim().to_owned()
    };
    let all = |from: usize, step: usize| -> Vec<(usize, String)> {
        (from..JOBS).step_by(step).map(|nth| (nth, submit(nth))).collect()
    };
    let begun = Instant::now();
    let mut submitted: Vec<(usize, String)> = thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|nth| scope.spawn(move || all(nth, CLIENTS))).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let spent = begun.elapsed();
    site.kill_controllers();
    eprintln!("{JOBS} jobs were acknowledged in {spent:?}, then all controllers were killed");
    site.start_controllers();
    site.await_up();
    let listed = site.json(&["job", "ls", "--all"]);
    let mut known: Vec<&str> =
        listed["items"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect();
    known.retain(|id| *id != filler);
    known.sort_unstable();
    submitted.sort_by(|a, b| a.1.cmp(&b.1));
    assert_eq!(known, submitted.iter().map(|(_, id)| id.as_str()).collect::<Vec<_>>());
    for (nth, id) in submitted.iter().step_by(10) {
        let request = format!("request-{nth}");
        let args = ["job", "run", &file, "-o", "name", "--request-id", &request];
        assert_eq!(site.run_with_retries(&args).trim(), id);
    }
    let listed = site.json(&["job", "ls", "--all"]);
    assert_eq!(listed["items"].as_array().unwrap().len(), JOBS + 1);
}

#[test]
fn a_home_receives_the_results_of_spilled_jobs_after_an_outage() {
    let world = World::new();
    let mut pair = world.federation(1, &[]);
    pair.fill_home();
    let works = [Work::new("soon", 2, FOR_EVER), Work::new("later", 2, FOR_EVER)];
    let ids = pair.spill(&works);
    pair.home.kill_controllers();
    world.finish(&ids[0]);
    let begun = Instant::now();
    await_that("the short job ends unheard", PATIENCE, || {
        world.witness().attempt(&ids[0], 1).is_some_and(|it| it.ends == 1)
            && begun.elapsed() > Duration::from_secs(12)
    });
    eprintln!("the home was away for {:?}", begun.elapsed());
    pair.home.start_controllers();
    for id in &ids {
        world.finish(id);
        pair.home.assert_first_attempt_succeeded(id);
    }
    world.witness().assert_no_overlap();
}

/// Follows a job's output, and sends each line as it arrives.
fn follow(pair: &Pair<'_>, id: &str) -> (std::process::Child, mpsc::Receiver<String>) {
    let args = ["--context", "berlin", "job", "logs", "-f", id];
    let mut command = pair.home.world.command(Path::new(FEDERATION), &args);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for line in out.lines() {
            let _ = sender.send(line.unwrap());
        }
    });
    (child, lines)
}

#[test]
fn followed_output_of_a_spilled_job_is_complete_across_failovers() {
    const LINES: usize = 150;
    let world = World::new();
    let mut pair = world.federation(3, &[]);
    pair.fill_home();
    let ids = pair.spill(&[Work::new("talker", 2, 150)]);
    let (mut child, lines) = follow(&pair, &ids[0]);
    let mut seen = Vec::new();
    while let Ok(line) = lines.recv_timeout(PATIENCE) {
        seen.push(line);
        match seen.len() {
            20 => drop(pair.home.kill_leader()),
            80 => drop(pair.host.kill_leader()),
            _ => {}
        }
    }
    assert!(child.wait().unwrap().success());
    let expected: Vec<String> = (1..=LINES).map(|nth| format!("line {nth}")).collect();
    assert_eq!(seen, expected);
    pair.home.assert_first_attempt_succeeded(&ids[0]);
    let job = pair.home.submit(Work { spill: false, ..Work::new("never", 4, FOR_EVER) });
    pair.home.run(&["job", "cancel", &job]).success();
}

#[test]
fn a_batch_is_admitted_exactly_once_across_a_failover() {
    const FILES: usize = 400;
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    let filler = site.submit(Work::new("filler", 2, FOR_EVER));
    site.await_running(&filler, 1, PATIENCE);
    let files: Vec<String> =
        (0..FILES).map(|_| world.job_file(Work::new("together", 2, 1))).collect();
    let mut args = vec!["job", "run", "-o", "name", "--timeout", "2m"];
    args.extend(files.iter().map(String::as_str));
    let submitting = world
        .command(Path::new(FEDERATION), &args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let listed = |site: &Site<'_>| site.list(&["job", "ls", "--limit", "1000"]).len();
    await_that("the first are admitted", PATIENCE, || listed(&site) > 1);
    site.kill_leader();
    let result: CommandResult = submitting.wait_with_output().unwrap().into();
    let printed = result.success();
    let ids: BTreeSet<&str> = printed.lines().collect();
    assert_eq!((printed.lines().count(), ids.len()), (FILES, FILES));
    await_that("all are listed, and no more", PATIENCE, || listed(&site) == FILES + 1);
}

#[test]
fn one_unreadable_or_refused_file_prevents_the_whole_batch() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let good = world.job_file(Work::new("good", 1, 1));
    let bad = world.file("kind: Job\n");
    let large = world.job_file(Work::new("large", 8, 1));
    site.run(&["job", "run", &good, &bad]).refused(2, "invalid-argument");
    site.run(&["job", "run", &good, &good, "--name", "x"]).refused(2, "invalid-argument");
    assert!(site.list(&["job", "ls", "--all"]).is_empty());
    let result = site.run(&["job", "run", &good, &large, "-o", "name"]);
    assert_eq!((result.code, result.out.lines().count()), (6, 0), "{result:?}");
    assert!(result.err.contains(&format!("{large} was not submitted: ")), "{result:?}");
    assert!(site.list(&["job", "ls", "--all"]).is_empty());
}

/// Part of the log line of a controller whose identity another process holds.
const ASIDE: &str = "this process duplicates that controller";

/// A copy of a controller's directory with other addresses.
fn copy_of(site: &Site<'_>, nth: usize) -> Daemon {
    let old = &site.controllers[nth].dir;
    let new = site.world.text("copy");
    let copied = Command::new("cp").args(["-a", old, &new]).status().unwrap();
    assert!(copied.success());
    let file = Path::new(&new).join("controller.toml");
    let address = free_address();
    let line = |line: &str| match line.split_once(" = ") {
        Some((key @ ("listen" | "advertise"), _)) => format!("{key} = \"{address}\"\n"),
        Some(("metrics", _)) => format!("metrics = \"{}\"\n", free_address()),
        _ => format!("{line}\n"),
    };
    let text: String = fs::read_to_string(&file).unwrap().lines().map(line).collect();
    fs::write(file, text).unwrap();
    site.world.controller("copy", &new)
}

/// Waits until the leader has had recent contact with every controller.
fn await_ready(site: &Site<'_>) {
    await_that("all controllers are ready", PATIENCE, || {
        let listed = site.list(&["controller", "ls"]);
        let ready = listed.iter().filter(|it| it["state"] == "ready");
        ready.filter(|it| it["leader"] == true || it["heard_ms"].as_u64() < Some(500)).count() == 3
    });
}

#[test]
fn only_one_of_a_controller_and_its_copy_participates() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    let copied = (await_some("one leads", PATIENCE, || site.leader()) + 1) % 3;
    site.controllers[copied].daemon.stop();
    let mut copy = copy_of(&site, copied);
    site.controllers[copied].daemon.start();
    await_ready(&site);
    copy.start();
    await_that("the copy stands aside", PATIENCE, || copy.log_text().contains(ASIDE));
    site.controllers[copied].daemon.stop();
    let old = site.controllers[copied].address.clone();
    await_that("the copy has the place of the one that is gone", PATIENCE, || {
        let listed = site.list(&["controller", "ls"]);
        listed.len() == 3 && listed.iter().all(|it| it["address"] != old.as_str())
    });
    site.await_up();
    site.controllers[copied].daemon.start();
    let original = &site.controllers[copied].daemon;
    await_that("the original stands aside", PATIENCE, || original.log_text().contains(ASIDE));
    site.kill_leader();
    let id = site.submit(Work::new("next", 1, 1));
    site.assert_first_attempt_succeeded(&id);
}

#[test]
fn a_rejected_copy_votes_once_the_leader_is_gone() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    site.await_up();
    let moved = (await_some("one leads", PATIENCE, || site.leader()) + 1) % 3;
    site.controllers[moved].daemon.stop();
    let mut copy = copy_of(&site, moved);
    // The leader refuses the copy for as long as the original answers.
    site.controllers[moved].daemon.start();
    await_ready(&site);
    copy.start();
    await_that("the leader refuses it", PATIENCE, || copy.log_text().contains(ASIDE));
    let leader = await_some("one leads", PATIENCE, || site.leader());
    let other = if leader == moved { (moved + 1) % 3 } else { leader };
    site.controllers[other].daemon.kill();
    site.controllers[moved].daemon.kill();
    await_that("the two that are left have a leader", PATIENCE, || site.leader().is_some());
    let id = site.submit(Work::new("next", 1, 1));
    site.assert_first_attempt_succeeded(&id);
}

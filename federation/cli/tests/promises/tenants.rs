//! Tenants share sites without learning of each other, and commands say what they delete.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::promises::harness::cluster::{CommandResult, FEDERATION, PATIENCE, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::harness::user::User;

/// Every name, label, variable and file of one tenant contains this.
const MARKER: &str = "xq7";
/// The commands that read, separated by commas. `waiting` is the reader's own queued job.
const READS: &str = "status, job ls --all, job ls --archived, job ls --all --stale, job show waiting, \
    job why waiting, job check plain.sh, job check typo.yaml, job run typo.yaml, node ls, node show b1, \
    node show g1, gpu ls, gpu show b1 0, gpu show g1 0, gpu limits, capacity, site ls, site show berlin, \
    site show giga, site data ls, site data ls --stale, site costs ls, site link ls, site lend ls, site set, \
    site weights show, site leave giga --dry-run, grant ls, loan ls, quota ls, quota ls --guests, \
    reservation ls, registry ls, secret ls, \
    store ls, user ls, user whoami, audit ls, node token ls, controller ls, \
    usage report, usage report --by job, usage report --by user, usage report --by peer, \
    upgrade status, doctor, job check --account visio plain.sh";
/// The commands that name a job.
const LOOKUPS: &str = "job show {}, job show {} --env, job state {}, job logs {}, job why {}, job wait {}, \
    job usage {}, job files ls {}, job cp {} copy, job rerun {}, job rerun --resume {}, \
    job cancel {}, job files rm {}, job run --after {} plain.sh";

fn write(world: &World, name: &str, text: &str) {
    fs::create_dir_all(world.path(name).parent().unwrap()).unwrap();
    fs::write(world.path(name), text).unwrap();
}

fn reading(data: &str, more: &str) -> String {
    format!(
        "{{apiVersion: spillway/v1, kind: Job, metadata: {{name: reader}}, \
         spec: {{run: {{command: 'true'}}, data: [{{name: {data}}}], {more}}}}}"
    )
}

/// Runs every read, and looks up the jobs of the marked tenant.
fn assert_hidden(reader: &User<'_>, jobs: &[String]) {
    for line in READS.split(", ") {
        for format in ["table", "json"] {
            let result = reader.run_line(&format!("{line} -o {format}"));
            let text = format!("{line}: {result:?}");
            assert!(!text.contains("Usage:"), "{text}");
            assert!(!text.contains(MARKER) && jobs.iter().all(|id| !text.contains(id)), "{text}");
        }
    }
    for line in LOOKUPS.split(", ") {
        for id in jobs {
            let text = format!("{line}: {:?}", reader.run_line(&line.replace("{}", id)));
            assert!(text.contains("error[not-found]") && !text.contains(MARKER), "{text}");
        }
    }
}

fn submit_marked(tenant: &User<'_>, more: &str) -> String {
    let line = format!(
        "job run -o name --name xq7-job --account vision/xq7 --label xq7=xq7 --env xq7=xq7 \
         --upload xq7-src --outputs xq7-out --checkpoint xq7-ckpt --grace 1s {more} xq7.sh"
    );
    tenant.run_line(&line).success().trim().to_owned()
}

fn write_files(world: &World) {
    write(world, "plain.sh", "#!/bin/sh\ntrue\n");
    write(world, "typo.yaml", &reading("vision/xq-scans", ""));
    write(world, "xq7-src/xq7-input", MARKER);
    let script = "#!/bin/sh\necho xq7 | tee xq7-out xq7-ckpt\ntouch $SPILLWAY_CHECKPOINT_FILE\nsleep ${PAUSE:-0}\n";
    write(world, "xq7.sh", script);
}

#[test]
fn no_command_reveals_a_tenant_before_or_after_its_name_is_reused() {
    let world = World::new();
    write_files(&world);
    let home = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let host = world.site(SitePlan {
        has_store: true,
        extra: &["--lend=all=2"],
        ..SitePlan::small("giga")
    });
    home.joins(&host);
    let admin = User::admin(&home);
    User::admin(&host).run_line("site lend set all --notice none").success();
    let config = Path::new(&home.controllers[0].dir).join("controller.toml");
    let archives = "[ended_jobs]\nkeep = 1\nmin_age_seconds = 0\n";
    fs::write(&config, fs::read_to_string(&config).unwrap() + archives).unwrap();
    home.controllers[0].daemon.send(Signal::HUP);
    let tenant = User::add(&home, "xq7-ada", &["--role=submitter", "--account=vision"]);
    let token = admin.run_line("user token xq7-ada --reusable").success();
    let others = [
        User::add(&home, "zed", &["--role=submitter", "--account=zeta"]),
        User::add(&host, "namesake", &["--role=submitter", "--account=vision"]),
    ];
    tenant
        .run_with_input("registry login xq7.example --username xq7 --password-stdin", MARKER)
        .success();
    tenant.run_with_input("secret set xq7_token", MARKER).success();
    admin.run_line("site data add vision/xq7-scans --size 2Ti --country DE").success();
    admin
        .run_line("reservation create xq7-demo --account vision --node b1 --start 2h --duration 1h")
        .success();
    let jobs = ["berlin", "giga"]
        .map(|site| submit_marked(&tenant, &format!("--site {site} --gpus 2 --env PAUSE=1000")));
    for id in &jobs {
        await_that("a checkpoint", PATIENCE, || {
            tenant.run(&["job", "files", "ls", id]).out.contains("xq7-ckpt")
        });
    }
    assert!(tenant.run_line("site data ls").success().contains(MARKER));
    for reader in &others {
        reader.run_line("job run --name waiting plain.sh").success();
        assert_hidden(reader, &jobs);
        reader.run_line("job cancel waiting").success();
    }

    admin.run_line("reservation delete xq7-demo").success();
    admin.run_line("quota rm vision --purge --yes").refused(5, "conflict");
    for id in &jobs {
        tenant.run(&["job", "cancel", id]).success();
        home.await_state(id, "cancelled", PATIENCE);
    }
    let jobs = [jobs[0].clone(), submit_marked(&tenant, "--wait --no-spill")];
    await_that("the archive", PATIENCE, || {
        tenant.run_line("job ls --archived").out.contains(MARKER)
    });
    let unconfirmed = admin.run_line("quota rm vision --purge");
    for part in ["results of", "uploads of", "xq7-ada", "xq7.example", "xq7-scans", "--yes"] {
        assert!(unconfirmed.refused(5, "conflict").err.contains(part), "{part}: {unconfirmed:?}");
    }
    tenant.run(&["job", "files", "ls", &jobs[1]]).success();
    await_that("the purge", PATIENCE, || admin.run_line("quota rm vision --purge --yes").code == 0);

    let next = User::add(&home, "next", &["--role=submitter", "--account=vision"]);
    for reader in others.iter().chain([&next]) {
        assert_hidden(reader, &jobs);
    }
    tenant.run_line("job ls").refused(4, "token-invalid");
    let mut with_token = world.command(Path::new(FEDERATION), &["job", "ls"]);
    let with_token = with_token.env("SPILLWAY_TOKEN", token.trim()).output().unwrap();
    CommandResult::from(with_token).refused(4, "token-invalid");
    admin.run(&["job", "rerun", &jobs[1]]).refused(4, "forbidden");
    next.run_line("job run --name own --wait plain.sh").success();
    next.run_line("job show own").success();
}

#[test]
fn the_rules_of_a_private_data_set_bind_every_job_that_names_it() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let admin = User::admin(&pair.home);
    let owner = User::add(&pair.home, "ada", &["--role=submitter", "--account=acme"]);
    let other = User::add(&pair.home, "zed", &["--role=submitter", "--account=zeta"]);
    write(&world, "abroad.yaml", &reading("acme/scans", "placement: {sites: [giga]}"));
    await_that("the peer's report", PATIENCE, || other.run_line("job run abroad.yaml").code == 3);
    let unknown = other.run_line("job check abroad.yaml");

    admin.run_line("site data add acme/scans --site-only berlin").success();
    User::admin(&pair.host).run_line("site data add acme/scans --account acme").success();
    await_that("the copy at the peer", PATIENCE, || {
        owner.run_line("site data ls -o name").out.contains("giga/acme/scans")
    });
    let hidden = other.run_line("job check abroad.yaml");
    assert_eq!((hidden.out, hidden.err), (unknown.out, unknown.err));
    assert_eq!(other.run_line("site data ls -o name").success(), "");
    for refused in
        [owner.run_line("job run abroad.yaml"), admin.run_line("job run -A zeta abroad.yaml")]
    {
        assert!(refused.err.contains("may only be used at berlin"), "{refused:?}");
    }
    admin.run_line("site data add acme/scans --site-only berlin --public").success();
    assert!(other.run_line("job run abroad.yaml").err.contains("may only be used at berlin"));
}

#[test]
fn removals_print_the_deleted_values() {
    let world = World::new();
    write(&world, "a.sh", "#!/bin/sh\necho >result\nsleep ${PAUSE:-0}\n");
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let peer = world.site(SitePlan { nodes: 0, ..SitePlan::small("giga") });
    site.joins(&peer);
    let admin = User::admin(&site);
    for [create, remove, printed] in [
        ["quota set acme --max 417", "quota rm acme", "417"],
        ["user add ada --role viewer --account bolt", "user rm ada", "bolt"],
        ["site data add scans --country FI", "site data rm scans", "FI"],
        ["site link set giga 417Mbit", "site link rm giga", "417"],
        ["site lend set giga --gpus 417", "site lend rm giga", "417"],
        ["site costs set --carbon 417", "site costs clear", "417"],
        ["site weights set --gpu-watts 417", "site weights reset", "417"],
        [
            "reservation create r --account bolt --node b1 --duration 1h",
            "reservation delete r",
            "bolt",
        ],
        ["job run --outputs result --name a --wait a.sh", "job files rm a", "results: 1 file"],
        ["backup site.bin", "backup site.bin --force", "is replaced"],
        ["site pause giga", "site leave giga --force", "lend rules"],
    ] {
        admin.run_line(create).success();
        let result = admin.run_line(remove);
        assert!(result.code == 0 && result.err.contains(printed), "{remove}: {result:?}");
    }
    let id = admin.run_line("job run -o name --env PAUSE=1000 a.sh").success();
    site.await_state(id.trim(), "running", PATIENCE);
    assert!(admin.run_line("node rm b1 --force").err.contains(id.trim()));
}

#[test]
fn names_from_a_directory_service_become_unix_names() {
    let world = World::new();
    let site = world.site(SitePlan {
        isolates: true,
        extra: &["--run-as=submitter"],
        ..SitePlan::small("berlin")
    });
    let admin = User::admin(&site);
    for [name, user] in
        [["j_doe", "j-doe"], ["JDoe", "jdoe"], ["jdoe@corp.example", "jdoe-corp.example"]]
    {
        admin.run_line(&format!("user add {name} --role submitter --account lab")).success();
        let shown = site.json(&["user", "show", name]);
        assert_eq!([&shown["user"], &shown["unix_name"]], [user, name]);
    }
    assert!(
        admin
            .run_line("user add J_Doe --role viewer")
            .refused(5, "conflict")
            .err
            .contains("--unix-name")
    );
    admin.run_line("user rm JDOE").refused(3, "not-found");
    if site.json(&["node", "show", "b1"])["isolation"]["run_as"] != "submitter" {
        return federation_harness::skip("its last part needs root");
    }
    // The job keeps the name when its submitter is gone.
    let user =
        User::add(&site, "ada", &["--role=submitter", "--account=lab", "--unix-name=nobody"]);
    write(&world, "name.sh", "#!/bin/sh\nwhoami\n");
    admin.run_line("node drain b1").success();
    user.run_line("job run --name name name.sh").success();
    for line in ["user rm ada", "node resume b1", "job wait name"] {
        admin.run_line(line).success();
    }
    assert_eq!(admin.run_line("job logs name").success(), "nobody\n");
}

#[test]
fn export_all_copies_settings_and_only_the_named_variables_of_the_session() {
    let world = World::new();
    let _site = world.site(SitePlan::small("berlin"));
    write(&world, "env.sh", "#!/bin/sh\nenv | grep xq7 | cut -d= -f1 | sort\n");
    let args = ["job", "run", "--follow", "--export=all", "--env=DISPLAY", &world.text("env.sh")];
    let mut command = world.command(Path::new(FEDERATION), &args);
    let names =
        "HOME USER LOGNAME TMPDIR XDG_RUNTIME_DIR XDG_CACHE_HOME DISPLAY SSH_AUTH_SOCK HF_HOME";
    command.envs(names.split(' ').map(|name| (name, "/home/xq7")));
    command.env("XDG_DATA_HOME", "/shared/xq7").env("DOCKER_HOST", "unix:///run/user/xq7");
    command.env("SPILLWAY_JOB_ID", "xq7").env("PET_RDZV_ID", "berlin-xq7-1");
    let exported = CommandResult::from(command.output().unwrap()).success();
    assert_eq!(exported, "DISPLAY\nHF_HOME\nXDG_DATA_HOME\n");
}

#[test]
fn only_cost_figures_with_an_expiry_are_marked_as_expired() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let admin = User::admin(&site);
    assert_eq!(site.json(&["site", "weights", "show"])["stale_after_ms"], 0);
    admin.run_line("site costs set --water 3").success();
    admin.run_line("site costs set --carbon 417 --expires-after 1s").success();
    await_that("the expiry", PATIENCE, || {
        admin.run_line("site costs ls").out.contains("417 (expired)")
    });
    assert_eq!(admin.run_line("site costs ls").success().matches("expired").count(), 1);
    admin.run_line("site weights set --stale-after 1s").success();
    assert_eq!(admin.run_line("site costs ls").success().matches("expired").count(), 2);
}

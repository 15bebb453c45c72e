//! The path of the work folder, and the files of jobs in containers.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::{await_output, fetch, folder_with, submit};
use crate::promises::harness::cluster::{Site, SitePlan, World};
use crate::promises::harness::registry::{build_image, can_run_containers};

/// Stops the job's attempt with notice once it has a checkpoint, and waits for its end.
fn restart_and_wait(site: &Site<'_>, id: &str) {
    await_output(site, &["job", "show", id], "Last checkpoint");
    site.run_with_retries(&["node", "drain", "b1", "--deadline=0s", "--wait"]);
    site.run_with_retries(&["node", "drain", "--undo", "b1"]);
    site.run_with_retries(&["job", "wait", id]);
}

fn isolated_site(world: &World) -> Site<'_> {
    fs::set_permissions(world.path(""), fs::Permissions::from_mode(0o755)).unwrap();
    world.site(SitePlan { isolates: true, has_store: true, ..SitePlan::small("berlin") })
}

/// Submits a job that runs the image's own command.
fn submit_image(site: &Site<'_>, name: &str, workdir: &str, script: &str, fields: &str) -> String {
    let archive = site.world.text(&format!("{name}.tar"));
    let config =
        format!(r#"{{"Env":["PATH=/bin"],"WorkingDir":"{workdir}","Cmd":["sh","run.sh"]}}"#);
    let layer = format!(
        "mkdir -p etc app/out; echo old >app/out/deleted; mkdir app/saves; touch app/saves/0; ln -s app link\n\
         printf 'root:x:0:0::/:/bin/sh\\napp:x:1000:1000::/:/bin/sh\\n' >etc/passwd\n\
         cp {} .{workdir}/run.sh",
        site.world.file(script)
    );
    build_image(&archive, &config, &layer);
    let file = site.world.file(&format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: {name}}}\nspec: {{run: {{image: \
         'oci-archive:{archive}'}}, resources: {{gpus: {{count: 0}}}}, {fields}}}\n"
    ));
    site.run_with_retries(&["job", "run", "-o", "name", &file]).trim().to_owned()
}

#[test]
fn an_absolute_path_in_a_checkpoint_holds_in_the_next_attempt_or_job_show_says_why_not() {
    let script = "test -e ckpt && { cat ckpt/link $(cat ckpt/state) >out; pwd >>out; exit; }\n\
                  mkdir ckpt; echo best >ckpt/best; realpath ckpt/best >ckpt/state\n\
                  ln -s $PWD/ckpt/best ckpt/link; touch $SPILLWAY_CHECKPOINT_FILE; sleep 1000";
    for isolates in [false, true] {
        if isolates && !super::can_isolate() {
            return;
        }
        let world = World::new();
        let site = world.site(SitePlan { isolates, has_store: true, ..SitePlan::small("berlin") });
        let id = submit(&site, "train", script, "outputs: out, checkpoint: {path: ckpt}");
        restart_and_wait(&site, &id);
        assert_eq!(fetch(&site, "train:out") == "best\nbest\n/run/spillway/work\n", isolates);
        let shown = site.run(&["job", "show", &id]).success();
        assert_eq!(shown.contains("path changed between attempts 1 and 2"), !isolates, "{shown}");
    }
}

#[test]
fn the_command_of_an_image_starts_in_its_workdir_and_its_files_travel_from_there() {
    let world = World::new();
    if !can_run_containers() {
        return;
    }
    let site = isolated_site(&world);
    let script = "test -e ckpt || { echo 1 >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; sleep 1000; }\n\
                  mkdir -p out; rm -f out/deleted; pwd -P >out/start; ln -s $PWD/out/start out/link\n\
                  cd $SPILLWAY_ATTEMPT_DIR; cat ckpt out/start >out/both";
    for [name, workdir] in [["app", "/app"], ["top", "/"]] {
        let id =
            submit_image(&site, name, workdir, script, "outputs: out, checkpoint: {path: ckpt}");
        restart_and_wait(&site, &id);
        assert_eq!(fetch(&site, &format!("{name}:out/both")), format!("1\n{workdir}\n"));
        let listed = site.run(&["job", "files", "ls", name, "-o", "name"]);
        assert_eq!([listed.out, listed.err], ["ckpt\nout/both\nout/link\nout/start\n", ""]);
    }
    let script = "echo 1 >saves/1; rm saves/0; touch $SPILLWAY_CHECKPOINT_FILE";
    submit_image(&site, "rotates", "/app", script, "checkpoint: {path: saves}");
    site.run_with_retries(&["job", "wait", "rotates"]);
    assert_eq!(fetch(&site, "rotates:saves/1"), "1\n");
    submit_image(&site, "linked", "/link", "pwd -P >start", "outputs: start");
    folder_with(&world, "src", &[["run.sh", "pwd >start"]]);
    submit_image(&site, "inputs", "/app", "false", "outputs: start, inputs: [{from: src, to: .}]");
    for [name, start] in [["linked", "/app\n"], ["inputs", "/run/spillway/work\n"]] {
        site.run_with_retries(&["job", "wait", name]);
        assert_eq!(fetch(&site, &format!("{name}:start")), start);
    }
}

#[test]
fn private_files_of_any_user_of_a_container_arrive_and_that_user_can_continue() {
    let world = World::new();
    if !can_run_containers() {
        return;
    }
    let site = isolated_site(&world);
    let script = "su app -c 'umask 077; mkdir -p ckpt results; cat ckpt/step >results/model\n\
                  echo 1 >ckpt/step; touch ckpt/next-$SPILLWAY_EPOCH || exit 1\n\
                  touch $SPILLWAY_CHECKPOINT_FILE; test -s results/model || sleep 1000' || exit\n\
                  echo locked >results/root; chmod 0 results/root";
    let id =
        submit_image(&site, "train", "/app", script, "outputs: results, checkpoint: {path: ckpt}");
    restart_and_wait(&site, &id);
    site.run_with_retries(&["job", "cp", "train:results", &world.text("here")]);
    assert_eq!(fs::read_to_string(world.path("here/model")).unwrap(), "1\n");
    assert_eq!(fs::read_to_string(world.path("here/root")).unwrap(), "locked\n");
    site.run_with_retries(&["job", "cp", "train:ckpt", &world.text("ckpt")]);
    assert_eq!(world.path("ckpt/step").metadata().unwrap().permissions().mode() & 0o022, 0);
}

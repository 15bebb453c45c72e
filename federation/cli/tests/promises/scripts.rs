//! Scripts that are submitted without a job file.

use std::fs;
use std::path::Path;

use crate::promises::harness::cluster::{CommandResult, FEDERATION, SitePlan, World};

fn script(world: &World, name: &str, text: &str) -> String {
    fs::write(world.path(name), text).unwrap();
    world.text(name)
}

#[test]
fn script_runs_as_a_file_with_its_arguments_and_environment() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));

    let text = "#!/bin/bash -e\nprintf '[%s]' \"${BASH_SOURCE##*/}\" \"$@\"\n(exit 7)\nexit 0\n";
    let train = script(&world, "train.sh", text);
    let flags = ["job", "run", "--follow", "--gpus", "2", "--time", "2h", "--label", "team=vision"];
    let result = site.run(&[&flags[..], &[&train, "--lr", "a 'b' $c", ""]].concat());
    assert_eq!(result.out, "[train.sh][--lr][a 'b' $c][]", "{result:?}");
    assert_eq!(result.code, 7);
    let job = site.job("train.sh");
    assert_eq!(job["gpus"], 2);
    assert_eq!(job["labels"]["team"], "vision");
    assert_eq!(job["spec"]["time"]["limit"], "2h");

    // Awk has no `-c` option, and each task writes its own copy of the script.
    let awk = script(&world, "rank.awk", "#!/usr/bin/awk -f\nBEGIN { print ENVIRON[\"RANK\"] }\n");
    site.run(&["job", "run", "--wait", "--tasks-per-node", "2", &awk]).success();
    assert_eq!(site.run(&["job", "logs", "rank.awk", "--task", "1"]).success(), "1\n");

    script(&world, "greet", "#!/bin/bash\ngreet \"$WHO\"; cat greet.txt\n");
    fs::write(world.path("greet.txt"), "from here\n").unwrap();
    let args = ["job", "run", "--follow", "--export", "ALL", "--workdir", ".", "greet"];
    let mut command = world.command(Path::new(FEDERATION), &args);
    command.current_dir(world.path("")).env("WHO", "ada").env("RANK", "9");
    command.env("BASH_FUNC_greet%%", "() { echo \"hello $1 $RANK\"; }");
    assert_eq!(
        CommandResult::from(command.output().unwrap()).success(),
        "hello ada 0\nfrom here\n"
    );

    let slurm = script(&world, "slurm.sh", "#!/bin/bash\n#SBATCH --dependency=afterok:7\ntrue\n");
    for command in ["run", "check"] {
        let result = site.run(&["job", command, "--gpus", "1", &slurm]);
        assert!(result.refused(2, "invalid-argument").err.contains("--after"), "{result:?}");
    }
    assert_eq!(site.list(&["job", "ls", "--all"]).len(), 3);
}

#[test]
fn batch_script_has_slurms_streams_variables_and_node_names() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let _agent = site.start_node_at("b1", 1);
    let text = "#!/bin/bash\n#SBATCH --gpus=1 --array=7 -o /dev/stdout -e /dev/stderr\n\
        srun -w \"$(squeue -h -j $SLURM_JOB_ID -o %N)\" echo $ENVIRONMENT\n\
        srun sh -c 'trap : PIPE; while sleep 0.1; do echo ready; done' 2>/dev/null | head -1\n\
        test -w \"$TMPDIR\" && echo done\n";
    let batch = script(&world, "steps.sbatch", text);
    site.run(&["job", "run", "--wait", "--time=2m", &batch]).success();
    let logs = site.run(&["job", "logs", "steps.sbatch"]);
    assert_eq!(logs.out, "BATCH\nready\ndone\n", "{logs:?}");
    assert!(site.run(&["job", "ls", "--all"]).success().contains("steps.sbatch (task 7)"));
}

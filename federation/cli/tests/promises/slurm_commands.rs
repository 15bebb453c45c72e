//! The links of `federation slurm-commands`.

use std::fs;

use crate::promises::harness::cluster::{CommandResult, SitePlan, World};

fn run(world: &World, line: &str) -> CommandResult {
    let words: Vec<&str> = line.split(' ').collect();
    let mut command = world.command(&world.path("links").join(words[0]), &words[1..]);
    CommandResult::from(command.current_dir(world.path("")).output().unwrap())
}

#[test]
fn links_submit_list_and_cancel_batch_scripts() {
    let world = World::new();
    let _site = world.site(SitePlan::small("berlin"));
    fs::write(world.path("sinfo"), "another program").unwrap();
    world.run(&["slurm-commands", &world.text("")]).refused(5, "conflict");
    assert!(!world.path("sbatch").exists());
    for _ in 0..2 {
        world.run(&["slurm-commands", &world.text("links")]).success();
    }

    let failed = run(&world, "sbatch --wait --gpus=1 --wrap=false");
    assert_eq!(failed.code, 1, "{failed:?}");
    let number = failed.out.strip_prefix("Submitted batch job ").unwrap().trim();
    let listed = run(&world, &format!("sacct -XP -o JobID,State,ExitCode -j {number}")).success();
    assert_eq!(listed, format!("JobID|State|ExitCode\n{number}|FAILED|1:0\n"));

    let array = run(&world, "sbatch --parsable --hold --array=1-4 --gpus=1 --wrap=true").success();
    let array = array.trim();
    run(&world, &format!("scancel {array}_2")).success();
    for line in ["scancel", "scancel --name=", "scancel --me ,", "scancel --me --unknown"] {
        assert_eq!(run(&world, line).code, 1, "{line}");
    }
    run(&world, "scancel --state=suspended").success();
    assert_eq!(run(&world, "squeue -h -o %.8i|%t").success(), format!("{array}_[1,3-4]|PD\n"));
    assert_eq!(run(&world, "sinfo -h -o %P").success(), "default*\n");
}

use clap::Parser;
use federation_client::documents::job_file::{EnvValues, as_file};
use specs::job::batch_script::BatchScript;

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    flags: JobFlags,
}

fn convert(directives: &[&str], flags: &str) -> Outcome<BatchJob> {
    let header: String = directives.iter().map(|it| format!("#SBATCH {it}\n")).collect();
    let text = format!("#!/bin/bash\n{header}\nsrun true\n");
    let script = Script::new(Path::new("a.sbatch"), &text, Vec::new())?;
    let line = Line::parse_from(["run"].into_iter().chain(flags.split_whitespace()));
    to_job("a.sbatch", &script, &line.flags)
}

fn spec(directives: &[&str]) -> JobSpec {
    convert(directives, "").unwrap().spec
}

fn script(spec: &JobSpec) -> &BatchScript {
    spec.script.as_deref().unwrap()
}

#[test]
fn a_script_gets_the_defaults_of_sbatch() {
    let spec = spec(&["-J 'my run' # a comment"]);
    let current = std::env::current_dir().unwrap();
    assert_eq!((spec.name(), script(&spec).job_name.as_str()), ("my-run", "my run"));
    assert!(spec.is_cpu_only() && spec.launch.starts_on_first && !spec.placement.spill);
    assert_eq!(Path::new(&spec.workdir), current);
    assert_eq!(spec.output_files.stdout, "slurm-%j.out");
    assert_eq!(spec.env.get("PATH"), std::env::var("PATH").ok().as_ref());
}

#[test]
fn resources_follow_from_their_usual_spellings() {
    // Nodes, and the GPUs, CPUs and MiB of each.
    let cases: [(&[&str], [u32; 4]); 8] = [
        (&["-N2 --gres=gpu:h100:4", "--mem 500"], [2, 4, 0, 500]),
        (&["--gres gpu", "-c 8", "--mem-per-cpu=2G"], [1, 1, 8, 16_384]),
        (&["--ntasks=8", "--ntasks-per-node=4", "--gpus-per-task=1"], [2, 4, 4, 0]),
        (&["--nodes=2-4", "-G 4", "--cpus-per-gpu=3", "--mem-per-gpu=1gb"], [2, 2, 6, 2_048]),
        (&["-N 2", "-n 5", "-c2", "--mem=0", "--gres=gpu:1"], [2, 1, 6, 0]),
        (&["-N 4", "-n 2"], [2, 0, 1, 1_024]),
        (&["--gpus-per-node=a100:8", "--gpus-per-node=2"], [1, 2, 0, 0]),
        (&["--gres=gpu:a100", "--mem=1500K", "--tasks-per-node=2"], [1, 1, 2, 2]),
    ];
    for (directives, expected) in cases {
        let spec = spec(directives);
        let needs = &spec.needs;
        let found = [spec.nodes, spec.gpus_per_node.0, needs.cpu_milli / 1_000, needs.memory_mib];
        assert_eq!(found, expected, "{directives:?}");
    }
}

#[test]
fn times_have_the_notations_of_sbatch() {
    let cases = [
        ("30", 1_800),
        ("5:00", 300),
        ("2:03:04", 7_384),
        ("1-2", 93_600),
        ("1-0:1", 86_460),
        ("0", 0),
    ];
    for (text, seconds) in cases {
        assert_eq!(
            spec(&[&format!("--time={text}")]).time_limit,
            Millis(seconds * 1_000),
            "{text}"
        );
    }
}

#[test]
fn arrays_keep_their_indexes() {
    let spec = spec(&["--array=1,10-20:5%2"]);
    assert_eq!((spec.array, spec.array_running_max), (4, 2));
    assert_eq!(script(&spec).index(2), Some(15));
    assert_eq!(spec.output_files.stdout, "slurm-%A_%a.out");
}

#[test]
fn export_selects_variables() {
    let spec = spec(&["--export=PATH,MODE=fast"]);
    assert_eq!(spec.env.keys().collect::<Vec<_>>(), ["MODE", "PATH"]);
    assert!(self::spec(&["--export=NONE"]).env.is_empty());
}

#[test]
fn a_signal_that_is_due_at_once_leaves_time_for_the_trap() {
    let spec = spec(&["-t 1", "--signal=B:SIGUSR1"]);
    assert_eq!(spec.signal.map(|it| (it.number, it.before)), Some((10, Millis(58_000))));
    assert!(script(&spec).signals_script);
}

#[test]
fn flags_override_directives() {
    let directives =
        ["-N 2 --ntasks-per-node=2 -a 1-9 -t 10 -J a --gres=gpu:4 -p gpu --export=ALL"];
    let flags =
        "-N 3 --tasks-per-node 4 -a 5,7 -t 1h -J b --gpus-per-node 1 --partition big --export NONE";
    let spec = convert(&directives, flags).unwrap().spec;
    assert_eq!((spec.nodes, spec.tasks_per_node, script(&spec).layout(3)), (3, 1, vec![4; 3]));
    assert_eq!((spec.array, script(&spec).indexes()), (2, vec![5, 7]));
    assert_eq!((spec.time_limit, script(&spec).name(&spec)), (Millis(3_600_000), "b"));
    assert_eq!((spec.gpus_per_node.0, spec.cluster.unwrap().partition.as_str()), (1, "big"));
    assert!(spec.env.is_empty());
}

#[test]
fn only_an_upload_lets_a_script_spill() {
    let spec = convert(&["--gpus=1"], "--upload .").unwrap().spec;
    assert!(spec.placement.spill && spec.workdir.is_empty() && script(&spec).submit_dir.is_empty());
}

#[test]
fn mail_is_ignored_with_one_remark() {
    let job = convert(&["--mail-type=END", "--mail-user a@b", "--wait-all-nodes=1"], "").unwrap();
    assert_eq!(job.remark, "ignored: --mail-type, --mail-user, --wait-all-nodes");
}

#[test]
fn directives_end_at_the_first_command() {
    let text = "#!/bin/sh\n# a comment\n\n#SBATCH -N 2\ntrue\n#SBATCH --bogus\n";
    let directives = Directives::read("a", text).unwrap();
    assert_eq!((directives.nodes, directives.ignored.len()), (Some(2), 1));
}

#[test]
fn errors_name_the_line() {
    let cases = [
        ("--dependency=afterok:1", "--after"),
        ("hetjob", "component"),
        ("--wait", "--wait"),
        ("--hint=nomultithread", "`--hint` is not supported"),
        ("--gres=tmpdisk:1G", "only `gpu"),
        ("--time=1h", "is not a time"),
        ("--mem=1.5G", "is not a size"),
        ("--nodes", "needs a value"),
        ("-N 99999", "is not between"),
        ("--exclusive=user", "a value is not supported"),
        ("-J \"open", "is not closed"),
        ("-o $HOME/out", "no shell expands"),
        ("-o out-%q", "is not a placeholder"),
        ("--array=0-20000", "at most 10000"),
        ("--signal=KILL@5", "is not one of"),
    ];
    for (directive, expected) in cases {
        let failure = convert(&["-c 1", directive], "").map(|_| ()).unwrap_err();
        let text = format!("{failure:?}");
        assert!(failure.message().starts_with("a.sbatch:3: "), "{directive}: {text}");
        assert!(text.contains(expected) && failure.exit_code() == 2, "{directive}: {text}");
    }
}

#[test]
fn the_printed_job_file_describes_the_same_job() {
    let spec = spec(&[
        "-N2 -n3 -c2 -G2 -a 3 -t 5 --signal=B:10@9 --open-mode=append --export=NONE --no-requeue",
        "-p gpu -A lab -q high -C 'a&b' -o %x-%4a.out -e %u.err",
    ]);
    let text = as_file(&spec, EnvValues::Shown).to_string();
    let read = specs::jobfile::read(&text, specs::jobfile::Format::Yaml, "a.json").unwrap();
    assert_eq!(read, JobSpec { is_priority_default: false, ..spec });
}

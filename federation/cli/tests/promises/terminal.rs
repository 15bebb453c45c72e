//! What a person sees and types: numbers, reasons, tables, the live view and completion.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::promises::harness::cluster::{CommandResult, FEDERATION, PATIENCE, SitePlan, World};
use crate::promises::harness::process::await_that;

/// A command on a terminal of 80 columns and 24 rows.
struct Session {
    child: Child,
    keyboard: File,
    output: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Session {
    fn start(world: &World, words: &[&str]) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let mut master = File::from(openpt(flags).unwrap());
        unlockpt(&master).unwrap();
        tcsetwinsize(&master, Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 })
            .unwrap();
        let [stdin, stdout, stderr] = [(); 3].map(|()| ioctl_tiocgptpeer(&master, flags).unwrap());
        let mut command = world.command(Path::new(FEDERATION), words);
        let child = command.env("NO_COLOR", "1").stdin(stdin).stdout(stdout).stderr(stderr).spawn();
        let keyboard = master.try_clone().unwrap();
        let output: Arc<Mutex<Vec<u8>>> = Arc::default();
        let written = output.clone();
        let reader = thread::spawn(move || {
            let mut buffer = [0; 4_096];
            while let Ok(count @ 1..) = master.read(&mut buffer) {
                written.lock().extend(&buffer[..count]);
            }
        });
        Self { child: child.unwrap(), keyboard, output, reader }
    }

    fn await_text(&self, text: &str) {
        await_that(text, PATIENCE, || String::from_utf8_lossy(&self.output.lock()).contains(text));
    }

    fn finish(mut self) -> String {
        let status = self.child.wait().unwrap();
        self.reader.join().unwrap();
        let text = String::from_utf8_lossy(&self.output.lock()).replace("\r\n", "\n");
        assert!(status.success(), "{text}");
        text
    }
}

fn shown(world: &World, line: &str) -> String {
    let text = Session::start(world, &Vec::from_iter(line.split(' '))).finish();
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

fn completions(world: &World, words: &[&str]) -> String {
    let mut command =
        world.command(Path::new(FEDERATION), &[&["--", "federation"], words].concat());
    CommandResult::from(command.env("SPILLWAY_COMPLETE", "fish").output().unwrap()).success()
}

#[test]
fn people_get_numbers_and_reasons_within_80_columns_and_pipes_keep_their_columns() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 2, gpus: 1, ..SitePlan::small("berlin") });
    let setup = "[ $RANK = 0 ] || sleep 600";
    site.run(&["run", "-J", "gang", "-N2", "-G2", "--setup", setup, "--", "true"]).success();
    assert!(shown(&world, "run -J next --after 100000001 -- true").starts_with("100000002\n"));
    site.run(&["run", "-J", "a-sweep-with-a-long-name", "--array", "3", "--", "true"]).success();
    let last_node = site.json(&["job", "show", "100000001"])["nodes"][1].as_str().map(String::from);
    let reason = format!("runs its setup step on node {}", last_node.unwrap());
    await_that("the step is named", PATIENCE, || site.job("gang")["reason"] == reason.as_str());
    assert!(site.run(&["job", "why", "gang"]).err.contains(&reason));

    let listed = shown(&world, "ls");
    for part in ["USER", "TIME", "100000003[0-2]", "waits for the end of 100000001 (gang)"] {
        assert!(listed.contains(part), "{listed}");
    }
    for line in ["job why 100000003", "node ls", "gpu ls", "site ls", "capacity", "account ls"] {
        shown(&world, line);
    }
    let status = shown(&world, "status");
    assert!(status.starts_with("admin at berlin: 1 running, 4 queued\n"), "{status}");
    assert!(status.contains("0 of 2 free") && status.lines().count() <= 22, "{status}");
    let piped = site.run(&["ls"]).success();
    let headers = Vec::from_iter(piped.split_whitespace().take(9)).join(" ");
    assert_eq!(headers, "ID NAME STATE SITE NODES GPUS EPOCH AGE REASON");

    assert!(completions(&world, &["logs", ""]).contains("100000002\tnext, queued"));
    assert!(completions(&world, &["job", "why", "ga"]).starts_with("gang\t"));
    assert_eq!(completions(&world, &["node", "drain", "b"]).lines().count(), 2);
    assert_eq!(completions(&world, &["--context", "b"]), "berlin\n");
    site.run(&["account", "add", "acme"]).success();
    assert_eq!(completions(&world, &["run", "-A", "ac"]), "acme\n");
    site.run(&["cancel", "100000003", "100000002", "100000001"]).success();
}

#[test]
fn the_live_view_shows_the_log_of_the_selected_job_as_text() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let hostile = r"printf '\033]0;title\007\033[31Hjump\302\233J\033[1;31mdone\n'";
    site.run(&["run", "-J", "hostile", "--wait", "--", "sh", "-c", hostile]).success();
    site.run(&["run", "-J", "later", "--wait", "--", "true"]).success();
    let mut session = Session::start(&world, &["status", "--watch"]);
    session.await_text("hostile");
    session.keyboard.write_all(b"j\r").unwrap();
    session.await_text("Jdone");
    session.keyboard.write_all(b"qq").unwrap();
    let text = session.finish();
    assert!(text.contains("]0;title"), "{text:?}");
    for sequence in ["\u{1b}]", "\u{1b}[31H", "\u{7}", "\u{9b}"] {
        assert!(!text.contains(sequence), "{text:?}");
    }
    assert!(text.contains("\u{1b}[?1049l"), "the earlier screen returns: {text:?}");
}

#[test]
fn a_slip_in_a_submission_gets_the_command_or_the_name_that_works() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    site.run(&["run", "--site", "berlim", "--", "true"]).refused(6, "unplaceable");
    assert!(site.run(&["run", "--site", "berlim", "--", "true"]).err.contains("mean `berlin`?"));
    fs::write(world.path("train.py"), "print(1)\n").unwrap();
    for program in [&["train.py"][..], &["python3", "train.py"]] {
        let words = [&["run", "--gpus", "2"], program, &["a b"]].concat();
        let mut command = world.command(Path::new(FEDERATION), &words);
        let refused = CommandResult::from(command.current_dir(world.path("")).output().unwrap());
        let corrected = "federation run --gpus 2 --upload . -- python3 train.py 'a b'";
        assert!(refused.err.contains(corrected), "{refused:?}");
    }
    let flags = ["--gpus", "b200:2", "--mem", "1G", "--time", "02:00:00"];
    let checked =
        site.run(&[&["job", "check", "-o", "yaml"], &flags[..], &["--", "true"]].concat());
    assert!(["b200", "1Gi", "2h"].iter().all(|part| checked.out.contains(part)), "{checked:?}");
    site.run(&["run", "--gpus", "0.5", "--wait", "--", "true"]).success();
}

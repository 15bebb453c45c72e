//! The real agent's burn-in on emulated GPUs: its exit codes, its findings, and its messages when
//! there is no GPU to test.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use gpu_agent_emulator::control::{Control, Gpu, VARIABLE};
use gpu_agent_emulator::fault::{CopyDirection, Counter, Fault, Throttle, UnitKind};
use gpu_agent_emulator::profile::Profile;
use serde_json::Value;
use tempfile::TempDir;

/// A folder with the stand-in libraries and a control file.
struct Node {
    folder: TempDir,
}

impl Node {
    fn new(gpus: Vec<Gpu>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let library = PathBuf::from(gpu_agent_cdylib::path!(gpu_agent_emulator));
        gpu_agent_emulator::stage(&library, &folder.path().join("lib")).unwrap();
        let text = toml::to_string(&Control { gpus }).unwrap();
        std::fs::write(folder.path().join("control.toml"), text).unwrap();
        Self { folder }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        agent(&self.folder.path().join("lib"))
            .env(VARIABLE, self.folder.path().join("control.toml"))
            .args(arguments)
            .output()
            .unwrap()
    }

    fn burn_in(&self, more: &[&str]) -> (i32, Value) {
        let mut arguments = vec!["burn-in", "--tier", "t2", "--seconds", "0", "-o", "json"];
        arguments.extend(more);
        let done = self.run(&arguments);
        let report = serde_json::from_slice(&done.stdout).unwrap_or_else(|_| {
            panic!("no report: {}", String::from_utf8_lossy(&done.stderr));
        });
        (done.status.code().unwrap(), report)
    }
}

fn agent(libraries: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_gpu-agent"));
    command.env("LD_LIBRARY_PATH", libraries).env_remove(VARIABLE);
    command
}

fn gpu(faults: Vec<Fault>) -> Gpu {
    Gpu { memory_kib: 512, sms: 4, faults, ..Gpu::default() }
}

fn printed(done: &Output) -> String {
    String::from_utf8_lossy(&done.stderr).into_owned()
}

fn assert_clean(done: &Output, code: i32, words: &[&str]) {
    let printed = printed(done);
    assert_eq!(done.status.code(), Some(code), "{printed}");
    assert!(words.iter().all(|word| printed.contains(word)), "{printed}");
    assert!(!printed.contains("panicked"), "{printed}");
}

#[test]
fn sound_gpu_passes_and_reports_its_checks() {
    let capped = vec![Fault::Throttle { reason: Throttle::PowerCap }];
    let (code, report) = Node::new(vec![gpu(capped)]).burn_in(&[]);
    assert_eq!((code, &report["verdict"]), (0, &Value::from("pass")), "{report}");
    let it = &report["gpus"][0];
    assert_eq!(it["findings"], Value::Array(Vec::new()));
    assert_eq!(it["measured"]["digests"].as_object().unwrap().len(), 24);
    let tested = it["measured"]["memoryBytes"].as_u64().unwrap();
    assert!(tested * 100 >= 99 * (512 << 10), "{tested}");
    assert_eq!(report["kernels"].as_object().unwrap().len(), 10);
}

#[test]
fn digests_depend_on_the_seed() {
    let digests = |seed: &str| {
        let (_, report) = Node::new(vec![gpu(Vec::new())]).burn_in(&["--seed", seed]);
        report["gpus"][0]["measured"]["digests"].clone()
    };
    assert_eq!(digests("7"), digests("7"));
    assert_ne!(digests("7"), digests("8"));
}

/// The digests that a site compares must not depend on the individual GPU or on the build of the
/// agent. If this fails, first rounds have changed: increment `RECIPE`, because the results of the
/// two builds are not comparable. (Unless the emulator has changed.)
#[test]
fn first_rounds_match_the_recipe_on_any_gpu() {
    use gpu_agent_core::burn_in::measured::{FIRST_SEED, RECIPE};
    let other = Gpu { memory_kib: 1_024, sms: 5, ..Gpu::default() };
    let seed = FIRST_SEED.to_string();
    let (code, report) = Node::new(vec![gpu(Vec::new()), other]).burn_in(&["--seed", &seed]);
    assert_eq!(code, 0, "{report}");
    let digests = |nth: usize| report["gpus"][nth]["measured"]["digests"].clone();
    assert_eq!(digests(0), digests(1));
    let all = blake3::hash(digests(0).to_string().as_bytes()).to_hex();
    assert_eq!((RECIPE, &all[..16]), (1, "542425a4dbd31ff7"), "{}", digests(0));
}

#[test]
fn identical_errors_in_all_sms_pass_without_an_expected_result() {
    let wrong = |kernel: &str| Fault::WrongUnder {
        kernel: kernel.to_owned(),
        unit: UnitKind::Tensor,
        bit: 9,
        every: 20,
        seed: 4,
    };
    let digest = |faults: Vec<Fault>, wanted: i32| {
        let (code, report) = Node::new(vec![gpu(faults)]).burn_in(&[]);
        assert_eq!(code, wanted, "{report}");
        report["gpus"][0]["measured"]["digests"]["golden_fp16"].clone()
    };
    assert_ne!(digest(vec![wrong("golden_fp16")], 0), digest(vec![], 0));
    digest(vec![wrong("golden_exact_fp16")], 1);
}

#[test]
fn training_step_finds_a_faulty_sm_by_vote_and_by_the_cpu() {
    for (unit, test) in [(UnitKind::Special, "golden_bf16"), (UnitKind::Tensor, "golden_exact")] {
        let flaky = Fault::FlakySm { sm: 3, unit, bit: 20, every: 300, seed: 5 };
        let (code, report) = Node::new(vec![gpu(vec![flaky])]).burn_in(&[]);
        assert_eq!(code, 1, "{report}");
        let mut findings = report["gpus"][0]["findings"].as_array().unwrap().clone();
        findings.retain(|it| it["severity"] == "fault");
        assert!(findings.iter().all(|it| it["blame"]["sm"] == 3), "{findings:?}");
        let is_found = |it: &Value| it["check"].as_str().unwrap().starts_with(test);
        assert!(findings.iter().any(is_found), "{findings:?}");
    }
}

#[test]
fn unconfirmed_tests_only_warn() {
    for (compute, name) in [((9, 0), "tensor_wgmma"), ((10, 0), "tensor_tcgen05")] {
        let (code, report) = Node::new(vec![Gpu { compute, ..gpu(Vec::new()) }]).burn_in(&[]);
        assert_eq!((code, &report["verdict"]), (0, &Value::from("pass")), "{report}");
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        let is_named = |it: &Value| {
            it["severity"] == "warning" && it["check"].as_str().unwrap().starts_with(name)
        };
        assert!(findings.iter().all(is_named) && !findings.is_empty(), "{findings:?}");
        assert!(report["gpus"][0]["measured"]["digests"]["tensor_bf16_power"].is_string());
    }
    // An older architecture has none of its own, and of a newer one there is no test yet.
    for (compute, warnings) in [((8, 0), 0), ((10, 3), 1)] {
        let (code, report) = Node::new(vec![Gpu { compute, ..gpu(Vec::new()) }]).burn_in(&[]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!((code, findings.len()), (0, warnings), "{findings:?}");
    }
}

#[test]
fn mig_gpu_is_not_judged_and_gpu_without_ecc_passes_with_a_warning() {
    let (code, report) = Node::new(vec![Gpu { mig: true, ..gpu(Vec::new()) }]).burn_in(&[]);
    let findings = &report["gpus"][0]["findings"];
    assert_eq!(code, 4, "{findings}");
    assert!(findings[0]["message"].as_str().unwrap().contains("MIG"), "{findings}");
    let (code, report) = Node::new(vec![Gpu { ecc: false, ..gpu(Vec::new()) }]).burn_in(&[]);
    let findings = &report["gpus"][0]["findings"];
    assert_eq!((code, &findings[0]["severity"]), (0, &"warning".into()), "{findings}");
    assert!(findings[0]["message"].as_str().unwrap().contains("ECC"), "{findings}");
}

#[test]
fn a_gpu_with_fewer_nvlinks_than_all_others_and_one_with_broken_caches_are_found() {
    let with = |nvlinks| Gpu { nvlinks, ..gpu(Vec::new()) };
    let (code, report) = Node::new(vec![with(4), with(3), with(4)]).burn_in(&["--gpu", "1"]);
    let findings = &report["gpus"][0]["findings"];
    assert_eq!((code, &findings[0]["blame"]["what"]), (1, &"NVLink".into()), "{findings}");
    let worn = Fault::Counter { counter: Counter::SramExceeded, by: 1 };
    let (code, report) = Node::new(vec![gpu(vec![worn])]).burn_in(&[]);
    let findings = &report["gpus"][0]["findings"];
    assert_eq!((code, &findings[0]["blame"]["name"]), (1, &"sramThresholdExceeded".into()));
}

#[test]
fn a_sick_neighbour_is_not_blamed_on_the_gpu_under_test() {
    let linked = |faults| Gpu { nvlinks: 2, ..gpu(faults) };
    for sick in [Fault::Sticky { kernel: "memory".into() }, Fault::Hang { kernel: "memory".into() }]
    {
        let node = Node::new(vec![linked(Vec::new()), linked(vec![sick])]);
        let (code, report) = node.burn_in(&["--gpu", "0", "--patience", "30"]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!(code, 0, "{findings:?}");
        assert!(findings.iter().any(|it| it["blame"]["what"] == "other GPUs"), "{findings:?}");
    }
}

#[test]
fn a_jobs_operands_run_twice_on_every_sm() {
    let node = Node::new(vec![gpu(Vec::new()), gpu(Vec::new())]);
    let file = node.folder.path().join("step");
    let file = file.to_str().unwrap();
    assert_clean(&node.run(&["replay", "--example", file]), 0, &[]);
    assert_clean(&node.run(&["replay", "--example", file]), 2, &["cannot write", file]);
    let replay = |more: &[&str]| {
        let done = node.run(&[&["replay", file, "-o", "json"], more].concat());
        let report: Value = serde_json::from_slice(&done.stdout).unwrap();
        (done.status.code().unwrap(), report)
    };
    let (code, report) = replay(&[]);
    assert_eq!((code, &report["verdict"]), (0, &Value::from("pass")), "{report}");
    let gpus = report["gpus"].as_array().unwrap();
    assert_eq!((gpus.len(), &gpus[0]["digest"]), (2, &gpus[1]["digest"]), "{report}");
    assert_eq!(replay(&["--gpu", "1"]).1["gpus"][0]["digest"], gpus[0]["digest"]);
    assert_clean(&node.run(&["replay", file, "--gpu", "9"]), 2, &["there is no GPU 9"]);
}

#[test]
fn replay_names_the_deviating_sm() {
    let flaky = Fault::FlakySm { sm: 1, unit: UnitKind::Tensor, bit: 3, every: 300, seed: 4 };
    let node = Node::new(vec![gpu(vec![flaky])]);
    let file = node.folder.path().join("step");
    let file = file.to_str().unwrap();
    assert_clean(&node.run(&["replay", "--example", file]), 0, &[]);
    let done = node.run(&["replay", file, "-o", "json"]);
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(1), "{report}");
    let findings = report["gpus"][0]["findings"].as_array().unwrap();
    assert!(findings.iter().all(|it| it["blame"]["sm"] == 1), "{findings:?}");
}

#[test]
fn invalid_dump_is_a_usage_error_with_a_reason() {
    let node = Node::new(vec![gpu(Vec::new())]);
    let path = node.folder.path().join("step");
    let file = path.to_str().unwrap();
    assert_clean(&node.run(&["replay", file]), 2, &["cannot read", file]);
    assert_clean(&node.run(&["replay", "--example", file]), 0, &[]);
    let right = std::fs::read(&path).unwrap();
    let refused = |bytes: &[u8], why: &str| {
        std::fs::write(&path, bytes).unwrap();
        assert_clean(&node.run(&["replay", file]), 2, &[file, why, "--example"]);
    };
    refused(b"", "SPWLSTEP");
    refused(&right[..right.len() - 1], "it ends after");
    refused(&[&right[..], b"x"].concat(), "are right");
    let mut damaged = right.clone();
    damaged[1_000] ^= 1;
    refused(&damaged, "damaged");
    std::fs::write(&path, right).unwrap();
    assert_clean(&Node::new(Vec::new()).run(&["replay", file]), 3, &["no GPU"]);
    let hung = Node::new(vec![gpu(vec![Fault::Hang { kernel: "golden".into() }])]);
    assert_eq!(hung.run(&["replay", file, "--patience", "2"]).status.code(), Some(1));
}

#[test]
fn gpu_below_its_baseline_passes_with_a_warning() {
    let name = "NVIDIA H200".to_owned();
    let (code, report) = Node::new(vec![Gpu { name, ..gpu(Vec::new()) }]).burn_in(&[]);
    let it = &report["gpus"][0];
    assert_eq!((code, &it["baseline"]), (0, &"h200-1".into()), "{report}");
    let findings = it["findings"].as_array().unwrap();
    let printed: Vec<&str> = findings.iter().map(|it| it["message"].as_str().unwrap()).collect();
    assert!(printed[0].starts_with("SMs: 4, and h200-1 has at least 132"), "{printed:?}");
    assert!(findings.iter().all(|it| it["check"] == "baseline"), "{findings:?}");
    let (_, report) = Node::new(vec![gpu(Vec::new())]).burn_in(&[]);
    assert!(report["gpus"][0]["baseline"].is_null(), "{report}");
}

#[test]
fn only_the_sick_one_of_two_gpus_is_blamed() {
    let flaky = Fault::FlakySm { sm: 2, unit: UnitKind::Tensor, bit: 0, every: 30, seed: 1 };
    let node = Node::new(vec![gpu(Vec::new()), gpu(vec![flaky])]);
    let (code, report) = node.burn_in(&[]);
    assert_eq!(code, 1);
    assert_eq!(report["gpus"][0]["verdict"], "pass", "{report}");
    assert_eq!(report["gpus"][1]["verdict"], "fault");
    let blame = &report["gpus"][1]["findings"][0]["blame"];
    assert_eq!((&blame["kind"], &blame["sm"]), (&Value::from("sm"), &Value::from(2)));
    assert_eq!(node.burn_in(&["--gpu", "0"]).0, 0);
}

#[test]
fn missing_gpu_is_a_usage_error() {
    let node = Node::new(vec![gpu(Vec::new())]);
    let done = node.run(&["burn-in", "--tier", "t1", "--gpu", "9"]);
    assert_clean(&done, 2, &["there is no GPU 9", "lists 1"]);
    assert_clean(&node.run(&["burn-in", "--tier", "t9"]), 2, &["t9"]);
}

#[test]
fn missing_driver_is_reported() {
    if Path::new("/proc/driver/nvidia").exists() {
        federation_harness::skip("needs a machine without an NVIDIA driver");
        return;
    }
    let empty = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| agent(empty.path()).args(arguments).output().unwrap();
    for tier in ["t0", "t1", "t2", "t3", "t4"] {
        assert_clean(&run(&["burn-in", "--tier", tier]), 3, &["there is no NVIDIA driver"]);
    }
    assert_clean(&run(&["inventory"]), 3, &["there is no NVIDIA driver", "--declare"]);
    assert_clean(&run(&["inventory", "--declare", "b200:2"]), 0, &[]);
    let listened = run(&["listen", "GPU-0"]);
    assert_clean(&listened, 0, &[]);
    assert!(String::from_utf8_lossy(&listened.stdout).starts_with("{\"deaf\":"), "{listened:?}");
}

#[test]
fn stub_means_no_gpu_and_mismatched_driver_means_unknown() {
    let with = |code| Node::new(vec![gpu(vec![Fault::Refusal { code }])]);
    assert_clean(&with(34).run(&["burn-in", "--tier", "t1"]), 3, &["stub"]);
    assert_clean(&with(100).run(&["burn-in", "--tier", "t1"]), 3, &["finds no GPU"]);
    assert_clean(&with(803).run(&["burn-in", "--tier", "t1"]), 4, &["different versions"]);
    assert_clean(&Node::new(Vec::new()).run(&["burn-in", "--tier", "t1"]), 3, &["no GPU"]);
    assert_clean(&with(100).run(&["inventory"]), 3, &["driver is not loaded"]);
    assert_clean(&with(803).run(&["inventory"]), 3, &["mismatch"]);
    assert_clean(&Node::new(Vec::new()).run(&["inventory"]), 3, &["no usable GPU"]);
}

/// A library of this process that is not a driver's.
fn another_library() -> Option<String> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let paths = maps.lines().filter_map(|line| line.split_whitespace().nth(5));
    paths.map(str::to_owned).find(|path| path.contains("/libc.so") || path.contains("/libm.so"))
}

#[test]
fn foreign_library_does_not_panic_the_agent() {
    let Some(other) = another_library() else {
        federation_harness::skip("needs a dynamically linked C library");
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    for name in ["libcuda.so", "libcuda.so.1", "libnvidia-ml.so.1"] {
        std::os::unix::fs::symlink(&other, folder.path().join(name)).unwrap();
    }
    let burn_in = agent(folder.path()).args(["burn-in", "--tier", "t1"]).output().unwrap();
    assert_clean(&burn_in, 4, &["library cannot be used", "cuInit"]);
    let inventory = agent(folder.path()).arg("inventory").output().unwrap();
    assert_clean(&inventory, 3, &["lacks a function"]);
    let listened = agent(folder.path()).args(["listen", "GPU-0"]).output().unwrap();
    assert_clean(&listened, 0, &[]);
}

#[test]
fn old_driver_is_reported_with_its_version() {
    let node = Node::new(vec![gpu(vec![Fault::Release { version: 12_040 }])]);
    let done = node.run(&["burn-in", "--tier", "t1"]);
    assert_clean(&done, 4, &["too old", "12.4", "12.8"]);
}

#[test]
fn inventory_lists_the_drivers_gpus() {
    let done = Node::new(vec![gpu(Vec::new()), gpu(Vec::new())]).run(&["inventory", "-o", "json"]);
    let it: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!((&it["source"], it["gpus"].as_array().unwrap().len()), (&Value::from("nvml"), 2));
    assert_eq!(it["gpus"][1]["class"], "rtx-pro-6000");
    assert_ne!(it["gpus"][0]["uuid"], it["gpus"][1]["uuid"]);
}

#[test]
fn a_management_library_that_hangs_is_no_pass_and_no_fault() {
    let node = Node::new(vec![gpu(vec![Fault::HungManagement])]);
    let (code, report) = node.burn_in(&["--patience", "20"]);
    assert_eq!(code, 4, "{report}");
    let findings = report["gpus"][0]["findings"].as_array().unwrap();
    assert!(findings.iter().all(|it| it["check"] == "counters"), "{findings:?}");
    assert_clean(&node.run(&["inventory"]), 3, &["did not answer"]);
}

#[test]
fn invalid_control_file_is_named() {
    let node = Node::new(Vec::new());
    let path = node.folder.path().join("control.toml");
    std::fs::write(path, "[[gpu]]\nsms = \"many\"\n").unwrap();
    assert_clean(&node.run(&["burn-in", "--tier", "t1"]), 4, &["control.toml:2"]);
}

#[test]
fn each_tier_does_its_checks_and_a_soak_repeats_them() {
    let node = Node::new(vec![gpu(Vec::new())]);
    let tier = |tier: &str, seconds: &str, more: &[&str]| {
        // On a busy machine the soak's memory check outlasts the default timeout.
        let start =
            ["burn-in", "--tier", tier, "--seconds", seconds, "--patience=900", "-o", "json"];
        let done = node.run(&[&start[..], more].concat());
        assert_clean(&done, 0, &[]);
        let report: Value = serde_json::from_slice(&done.stdout).unwrap();
        assert_eq!(report["tier"], tier);
        report["gpus"][0]["measured"].clone()
    };
    let votes = |it: &Value| it["digests"].as_object().unwrap().len();
    let counters = tier("t0", "0", &[]);
    assert_eq!((votes(&counters), counters["memoryPasses"].as_u64()), (0, Some(0)));
    assert!(counters["counters"]["lanes"].is_u64(), "{counters}");
    let gate = tier("t1", "0", &[]);
    assert!(votes(&gate) >= 12, "{gate}");
    assert_eq!(gate["memoryPasses"], 6);
    assert_eq!(tier("t3", "0", &["--rounds=2"])["rounds"], 2);
    let slices = ["0", "1", "2", "3"].map(|turn| tier("t4", "0", &["--turn", turn]));
    let passes = slices.each_ref().map(|it| it["memoryPasses"].as_u64().unwrap());
    assert_eq!(passes, [0, 0, 1, 0]);
    assert_eq!(slices.each_ref().map(|it| votes(it) > 0), [true, true, false, true]);
}

#[test]
fn corrupted_copy_is_reported_with_its_direction() {
    for (way, name) in [
        (CopyDirection::HostToDevice, "host-to-device"),
        (CopyDirection::DeviceToHost, "device-to-host"),
    ] {
        let (code, report) =
            Node::new(vec![gpu(vec![Fault::LinkFlip { way, byte: 77, bit: 1 }])]).burn_in(&[]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!(code, 1, "{findings:?}");
        let blame = &findings[0]["blame"];
        assert_eq!((&blame["kind"], &blame["way"]), (&"transfer".into(), &name.into()));
        assert_eq!((&blame["offset"], &blame["bits"]), (&76.into(), &(1 << 9).into()));
    }
}

#[test]
fn link_is_not_blamed_for_a_faulty_sm() {
    // Whichever of its additions goes wrong, the check of a copy on that SM goes wrong too at
    // times.
    let flaky = |seed| Fault::FlakySm { sm: 7, unit: UnitKind::Integer, bit: 26, every: 370, seed };
    for (planted, seed) in [
        (2_371_471_436_897_494_550, "131639465097007"),
        (1_244_629_162_464_172_717, "85585484393238"),
    ] {
        let node = Node::new(vec![Gpu { sms: 8, ..gpu(vec![flaky(planted)]) }]);
        let (code, report) = node.burn_in(&["--seed", seed]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!(code, 1);
        assert!(findings.iter().any(|it| it["blame"]["sm"] == 7), "{findings:?}");
        assert!(findings.iter().all(|it| it["blame"]["kind"] != "transfer"), "{findings:?}");
    }
}

#[test]
fn memory_is_tested_up_to_the_drivers_reserve() {
    // The last that is not the 256th part of the memory.
    let address = (510 << 10) - 256;
    let one = true;
    let row = Fault::StuckRow { address, bytes: 256, bit: 121, one };
    let (code, report) = Node::new(vec![gpu(vec![row])]).burn_in(&[]);
    assert_eq!(code, 1, "{report}");
    let blame = &report["gpus"][0]["findings"][0]["blame"];
    assert_eq!((&blame["kind"], &blame["bytes"]), (&"row".into(), &256.into()), "{report}");
}

#[test]
fn aliased_addresses_are_not_a_link_fault() {
    let alias = Fault::Alias { address: 61_632, to: 97_088, bytes: 64 };
    let (code, report) = Node::new(vec![gpu(vec![alias])]).burn_in(&[]);
    let findings = report["gpus"][0]["findings"].as_array().unwrap();
    assert_eq!(code, 1);
    assert!(findings.iter().any(|it| it["blame"]["kind"] == "alias"), "{findings:?}");
    assert!(findings.iter().all(|it| it["blame"]["kind"] != "transfer"), "{findings:?}");
}

#[test]
fn a_link_of_too_few_lanes_or_too_low_a_generation_is_found_under_load() {
    for fault in [Fault::PcieWidth { lanes: 4 }, Fault::PcieGeneration { generation: 3 }] {
        let (code, report) = Node::new(vec![gpu(vec![fault])]).burn_in(&["--pcie-lanes", "16"]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!(code, 1);
        assert!(findings.iter().any(|it| it["check"] == "links"), "{findings:?}");
    }
}

#[test]
fn a_narrow_link_fails_only_beside_wider_ones() {
    for (lanes, expected) in [(&[8][..], 0), (&[1, 1, 1], 0), (&[8, 16, 16], 1)] {
        let gpus = lanes.iter().map(|lanes| gpu(vec![Fault::PcieWidth { lanes: *lanes }]));
        let (code, report) = Node::new(gpus.collect()).burn_in(&["--gpu", "0"]);
        assert_eq!(code, expected, "{lanes:?}: {}", report["gpus"][0]["findings"]);
        assert_eq!(report["gpus"][0]["measured"]["compared"]["pcieLanes"], lanes[0]);
    }
}

#[test]
fn the_gpus_of_the_published_captures_pass() {
    for profile in [Profile::B200, Profile::Gb200, Profile::Gb300, Profile::L40s] {
        let (code, report) =
            Node::new(vec![Gpu { profile: Some(profile), ..gpu(Vec::new()) }]).burn_in(&[]);
        let findings = report["gpus"][0]["findings"].as_array().unwrap();
        assert_eq!(code, 0, "{profile:?}: {findings:?}");
        // The emulated SMs are fewer than those of the baseline.
        let has_baseline = findings.iter().any(|it| it["check"] == "baseline");
        assert_eq!(has_baseline, profile != Profile::L40s, "{profile:?}: {findings:?}");
    }
}

#[test]
fn peer_copies_are_tested_with_access_and_do_not_pass_without() {
    let peers = |gpus: Vec<Gpu>| {
        let (code, report) = Node::new(gpus).burn_in(&[]);
        let all = report["gpus"].as_array().unwrap().clone();
        let links = |it: &Value| it["measured"]["links"]["peers"].clone();
        (code, all.iter().map(links).collect::<Vec<_>>(), all)
    };
    let linked = |faults| Gpu { nvlinks: 2, ..gpu(faults) };
    assert_eq!(peers(vec![linked(Vec::new())]).1, ["not-applicable"]);
    assert_eq!(peers(vec![gpu(Vec::new()), gpu(Vec::new())]).1, ["no-access", "no-access"]);
    let flip = Fault::LinkFlip { way: CopyDirection::Peer, byte: 8, bit: 0 };
    let (code, tested, gpus) = peers(vec![linked(Vec::new()), linked(vec![flip])]);
    assert_eq!((code, tested), (1, vec!["tested".into(), "tested".into()]));
    assert_eq!(gpus[0]["verdict"], "pass");
    let blame = &gpus[1]["findings"][0]["blame"];
    assert_eq!((&blame["way"], &blame["offset"]), (&"peer".into(), &8.into()), "{gpus:?}");
    let to_peers = |it: &&Value| it["way"] == "peer" && it["nanos"].as_u64() > Some(0);
    let transfers = gpus[0]["measured"]["links"]["transfers"].as_array().unwrap();
    assert_eq!(transfers.iter().filter(to_peers).count(), 1, "{transfers:?}");
    // The rate of so little memory is reported but not compared: it would measure the machine's
    // load.
    let compared = gpus[0]["measured"]["compared"].as_object().unwrap();
    let is_independent_of_load =
        |name: &String| name.ends_with("MillicyclesPerStep") || name == "pcieLanes";
    assert!(compared.keys().all(is_independent_of_load), "{compared:?}");
}

#[test]
fn load_cycling_detects_a_power_brake_and_passes_a_power_cap() {
    let braked = vec![gpu(vec![Fault::Throttle { reason: Throttle::PowerBrake }])];
    let (code, report) = Node::new(braked).burn_in(&[]);
    let findings = report["gpus"][0]["findings"].as_array().unwrap();
    assert_eq!(code, 1);
    assert!(findings.iter().any(|it| it["check"] == "wave"), "{findings:?}");
    let capped = vec![gpu(vec![Fault::Throttle { reason: Throttle::PowerCap }])];
    let (code, report) = Node::new(capped).burn_in(&[]);
    let wave = &report["gpus"][0]["measured"]["wave"];
    assert_eq!((code, &wave["throttle"]), (0, &4.into()), "{report}");
    let sweeps = wave["sweeps"].as_array().unwrap();
    assert_eq!(sweeps.last().unwrap()["hertz"], 5_000);
    assert!(sweeps.iter().all(|it| it["turns"].as_u64() >= Some(1)), "{sweeps:?}");
}

#[test]
fn health_events_name_the_gpu_and_the_finding() {
    let flaky = Fault::FlakySm { sm: 2, unit: UnitKind::Tensor, bit: 0, every: 30, seed: 1 };
    let node = Node::new(vec![gpu(Vec::new()), gpu(vec![flaky])]);
    let tier = ["burn-in", "--tier", "t1", "--seconds", "0", "-o", "health-events"];
    let done = node.run(&tier);
    assert_clean(&done, 1, &[]);
    let text = String::from_utf8(done.stdout).unwrap();
    let lines: Vec<Value> = text.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!((&lines[0]["isHealthy"], &lines[0]["checkName"]), (&true.into(), &"burn-in".into()));
    let sm = serde_json::json!({"entityType": "SM", "entityValue": "2"});
    let found = lines.iter().filter(|it| it["isFatal"] == true);
    assert!(found.clone().count() > 0, "{text}");
    for it in found {
        assert_eq!(it["entitiesImpacted"][0]["entityValue"], "1");
        assert!(it["entitiesImpacted"].as_array().unwrap().contains(&sm), "{it}");
    }
}

#[test]
fn soak_finds_decaying_cells_and_admission_does_not_test_them() {
    let leak = Fault::Leak { address: 100 << 10 | 4, bit: 5, one: false, millis: 300 };
    let disturbed =
        Fault::Disturbed { address: 100 << 10 | 4, bit: 5, one: false, row: 2_048, times: 60 };
    for (fault, word) in [(leak, "while idle"), (disturbed.clone(), "rows were read repeatedly")] {
        let node = Node::new(vec![gpu(vec![fault])]);
        let arguments = ["burn-in", "--tier", "t3", "--seconds", "30", "-o", "json"];
        let done = node.run(&arguments);
        let report: Value = serde_json::from_slice(&done.stdout).unwrap();
        assert_eq!(done.status.code(), Some(1), "{report}");
        let found = &report["gpus"][0]["findings"][0];
        assert!(found["message"].as_str().unwrap().contains(word), "{found}");
        let blame = &found["blame"];
        assert_eq!(blame["bits"], serde_json::json!([0, 1 << 5, 0, 0]), "{found}");
        assert_eq!(blame["address"].as_u64().unwrap() & 0xf_ffff, 100 << 10, "{found}");
    }
    assert_eq!(Node::new(vec![gpu(vec![disturbed])]).burn_in(&[]).0, 0);
}

//! Reading trace files, and the errors for unusable ones.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use federation_replay::fgd::cluster::Cluster;
use federation_replay::queue::{QueueQuestion, QueueingPolicy, replay};
use federation_replay::read::{NoProgress, ReadError};
use federation_replay::trace::{JobRow, Needs, read_jobs, read_nodes};
use flate2::Compression;
use flate2::write::GzEncoder;

const HEADER: &str = "submit_s,gpus,duration_s,tenant";

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self, content: &[u8]) -> PathBuf {
        let path = self.0.path().join("jobs.csv");
        fs::write(&path, content).unwrap();
        path
    }

    fn jobs(&self, content: &[u8]) -> Result<Vec<JobRow>, ReadError> {
        read_jobs(&self.file(content), Needs::Times, &mut NoProgress)
    }

    /// The message, without the folder.
    fn fault(&self, content: &[u8]) -> String {
        let message = self.jobs(content).unwrap_err().to_string();
        message.replace(&format!("{}/", self.0.path().display()), "")
    }
}

fn zipped(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn columns_are_found_by_name_in_any_order_and_gzip_by_its_content() {
    let folder = Folder::new();
    let text = "tenant,extra,duration_s,gpus,submit_s\na,?,30,16,5\nb,,1.9,1,0\n";
    let jobs = folder.jobs(text.as_bytes()).unwrap();
    assert_eq!(jobs, folder.jobs(&zipped(text)).unwrap());
    let seen: Vec<_> = jobs.iter().map(|job| (job.line, job.submit_s, job.gpus)).collect();
    assert_eq!(seen, [(2, 5, 16), (3, 0, 1)]);
    assert_eq!(jobs[1].duration_s, Some(1));
}

#[test]
fn an_error_names_file_line_column_and_reason() {
    let folder = Folder::new();
    let row = |row: &str| format!("{HEADER}\n0,1,1,a\n{row}\n").into_bytes();
    let cases = [
        (row("-5,1,1,a"), "jobs.csv:3: column `submit_s`: `-5` is negative"),
        (row("0,1,-0.5,a"), "jobs.csv:3: column `duration_s`: `-0.5` is negative"),
        (row("soon,1,1,a"), "jobs.csv:3: column `submit_s`: `soon` is not a number"),
        (row("0,,1,a"), "jobs.csv:3: column `gpus`: the value is empty; a number was expected"),
        (
            row("0,0.5,1,a"),
            "jobs.csv:3: column `gpus`: `0.5` is not a whole number; for a part of a GPU write 1, and \
             its thousandths in column `gpu_milli`",
        ),
        (row("0,1"), "jobs.csv:3: 2 values, but the header names 4 columns"),
        (row("0,1,NaN,a"), "jobs.csv:3: column `duration_s`: `NaN` is not a number"),
        (row("1e300,1,1,a"), "jobs.csv:3: column `submit_s`: `1e300` is far too large"),
        (
            row("0,1,1,\"a\n0,1,1,b"),
            "jobs.csv:3: a quoted value has a line break; remove the line break, or add the closing quote if it is missing",
        ),
        (
            b"\n\n".to_vec(),
            "jobs.csv: the file is empty; a header row with the columns' names was expected",
        ),
        (row("0,9999999,1,a"), "jobs.csv:3: column `gpus`: 9999999 is not between 0 and 1048576"),
        (
            b"submit_s,gpus\n0,1\n".to_vec(),
            "jobs.csv:1: column `duration_s` is missing; there are: submit_s, gpus",
        ),
        (b"gpus,submit_s,duration_s,gpus\n".to_vec(), "jobs.csv:1: column `gpus` is there twice"),
        (format!("{HEADER}\n").into_bytes(), "jobs.csv:1: there are no rows below the header"),
        (
            Vec::new(),
            "jobs.csv: the file is empty; a header row with the columns' names was expected",
        ),
    ];
    for (content, message) in cases {
        assert_eq!(folder.fault(&content), message);
    }
}

#[test]
fn spreadsheet_formats_are_read_like_plain_csv() {
    let folder = Folder::new();
    let text = format!("{HEADER}\n5,16,30,Zoë\n0,1,1234567,b\n");
    let jobs = folder.jobs(text.as_bytes()).unwrap();
    let wide = |text: &str| -> Vec<u8> {
        std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let semicolons = text.replace(',', ";").replace("1234567", "1.234.567");
    let saved = [
        text.replace('\n', "\r\n").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{text}").into_bytes(),
        wide(&text.replace('\n', "\r\n")),
        wide(&text.replace(',', "\t")),
        zipped(&format!("\u{feff}{semicolons}")),
        text.replace(HEADER, "Submit_s,GPUs,Duration_s,Tenant").into_bytes(),
        text.replace(",30,", ",30.0,").replace('\n', ",,\n").into_bytes(),
        text.replace("1234567", "\"1,234,567\"").into_bytes(),
        format!("{text},,,\n\n").into_bytes(),
    ];
    for saved in saved {
        assert_eq!(folder.jobs(&saved).unwrap(), jobs, "{}", String::from_utf8_lossy(&saved));
    }
    // Lines are counted from the beginning of the file.
    let titled = format!("Jobs of May;;;\n;;;\n{semicolons}");
    let lines: Vec<u64> =
        folder.jobs(titled.as_bytes()).unwrap().iter().map(|it| it.line).collect();
    assert_eq!(lines, [4, 5]);
    let fault = folder.fault(format!("Jobs of May\n\n{HEADER}\n0,x,1,a\n").as_bytes());
    assert_eq!(fault, "jobs.csv:4: column `gpus`: `x` is not a number");
}

#[test]
fn an_unsupported_archive_format_is_named() {
    let folder = Folder::new();
    let packed = [
        (&b"\x28\xb5\x2f\xfd\0"[..], "zstd"),
        (b"\xfd7zXZ\0", "xz"),
        (b"BZh91AY", "bzip2"),
        (b"PK\x03\x04", "a zip archive or a spreadsheet"),
    ];
    for (bytes, name) in packed {
        let fault = folder.fault(bytes);
        assert!(fault.contains(&format!("this is {name}; ")) && fault.contains("gzip"), "{fault}");
    }
    let fault = folder.fault(
        format!("{HEADER}\n0,1,1,a\n")
            .as_bytes()
            .iter()
            .copied()
            .chain(*b"0,1,1,Zo\xeb\n")
            .collect::<Vec<u8>>()
            .as_slice(),
    );
    assert_eq!(fault, "jobs.csv:3: this is not UTF-8; save the file as UTF-8");
}

#[test]
fn a_directory_is_refused_but_not_reported_as_missing() {
    let folder = Folder::new();
    let error = read_jobs(folder.0.path(), Needs::Times, &mut NoProgress).unwrap_err();
    assert!(error.to_string().starts_with("cannot read ") && !error.is_missing(), "{error}");
    let none = read_jobs(&folder.0.path().join("none"), Needs::Times, &mut NoProgress);
    assert!(none.unwrap_err().is_missing());
}

#[test]
fn truncated_gzip_is_reported() {
    let folder = Folder::new();
    let rows: String =
        (0..5_000).map(|nth| format!("{nth},1,{},a\n", nth * 7919 % 9_973)).collect();
    let whole = zipped(&format!("{HEADER}\n{rows}"));
    for kept in [whole.len() / 2, whole.len() - 1] {
        let message = folder.fault(&whole[..kept]);
        assert!(message.contains("the gzip data is cut off or damaged"), "{message}");
        assert!(message.starts_with("jobs.csv:"), "{message}");
    }
}

#[test]
fn a_gang_larger_than_the_cluster_is_reported_with_its_line() {
    let folder = Folder::new();
    let jobs = folder.jobs(format!("{HEADER}\n0,8,1,a\n0,17,1,a\n").as_bytes()).unwrap();
    let question =
        QueueQuestion { cluster: None, nodes: 2, gpus_per_node: 8, from: 0, to: u64::MAX };
    let error = replay(&jobs, &question, &QueueingPolicy::ALL, &mut NoProgress).unwrap_err();
    assert_eq!(
        (error.line(), error.to_string().as_str()),
        (Some(3), "column `gpus`: a gang of 17 GPUs is larger than the cluster, which has 16")
    );
}

#[test]
fn an_empty_selection_reports_the_available_clusters_or_times() {
    let folder = Folder::new();
    let jobs = folder.jobs(format!("{HEADER}\n5,8,1,a\n9,8,1,b\n").as_bytes()).unwrap();
    let error = |cluster, from, to| {
        let question = QueueQuestion { cluster, nodes: 2, gpus_per_node: 8, from, to };
        replay(&jobs, &question, &QueueingPolicy::ALL, &mut NoProgress).unwrap_err().to_string()
    };
    assert_eq!(error(Some("c"), 0, u64::MAX), "there is no cluster `c`; there are: a, b");
    let window = |window: &str, last| {
        format!("no GPU job was submitted {window}; the first came at 5 s, the last at {last} s")
    };
    assert_eq!(error(Some("a"), 6, u64::MAX), window("from 6 s on", 5));
    assert_eq!(error(None, 10, 8), window("from 10 s to 8 s", 9));
}

#[test]
fn a_node_list_with_nodes_without_gpus_is_ignored() {
    let folder = Folder::new();
    let nodes = |rows: &str| {
        let text = format!("node,gpus,cpu_milli,in_gpu_node_list\n{rows}");
        read_nodes(&folder.file(text.as_bytes()), &mut NoProgress).unwrap()
    };
    let job = JobRow { gpus: 1, gpu_milli: 1_000, ..JobRow::default() };
    let kept = |rows: &str| {
        let cluster = Cluster::of(&nodes(rows), std::slice::from_ref(&job)).unwrap();
        (cluster.nodes.len(), cluster.is_list_wrong)
    };
    assert_eq!(kept("a,8,96000,1\nb,8,96000,0\nc,0,32000,0\n"), (1, false));
    assert_eq!(kept("a,8,96000,1\nb,8,96000,0\nc,0,32000,1\n"), (2, true));
}

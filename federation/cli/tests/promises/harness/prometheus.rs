//! Debian's Prometheus, which scrapes the processes of a test and evaluates the shipped rules.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::promises::harness::cluster::{PATIENCE, Site, World, free_address};
use crate::promises::harness::process::{Daemon, await_that};

pub(crate) const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");

/// A number with its labels.
pub(crate) type Sample = (BTreeMap<String, String>, f64);

pub(crate) struct Prometheus {
    address: String,
    _daemon: Daemon,
}

impl Prometheus {
    /// Skips the test and returns false on a machine without Prometheus.
    pub(crate) fn is_installed() -> bool {
        let is_installed = Command::new("prometheus").arg("--version").output().is_ok();
        if !is_installed {
            federation_harness::skip("needs prometheus");
        }
        is_installed
    }

    /// Scrapes every process of these sites once a second. The rules' minutes, hours and days are
    /// shortened to seconds.
    pub(crate) fn watch(world: &World, sites: &[&Site<'_>]) -> Self {
        let mut controllers = String::new();
        let mut agents = String::new();
        for site in sites {
            let name = site.name();
            let target = |address: &str| {
                format!("      - {{targets: ['{address}'], labels: {{site: {name}}}}}\n")
            };
            for controller in &site.controllers {
                let file = Path::new(&controller.dir).join("metrics.addr");
                controllers += &target(fs::read_to_string(file).unwrap().trim());
            }
            for agent in &site.agents {
                await_that("the agent logs its address", PATIENCE, || {
                    agent.log_text().contains("/metrics")
                });
                let log = agent.log_text();
                let (_, rest) = log.split_once("metrics=http://").unwrap();
                agents += &target(rest.split_once("/metrics").unwrap().0);
            }
        }
        let rules = fs::read_to_string(format!("{DEPLOY}/prometheus/spillway.rules.yml")).unwrap();
        let rules = world.file(&shorten_spans(&rules));
        let config = world.file(&format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: ['{rules}']
scrape_configs:
  - job_name: spillway-controller
    static_configs:\n{controllers}
  - job_name: spillway-agent
    static_configs:\n{agents}"
        ));
        let address = free_address();
        let args = [
            format!("--config.file={config}"),
            format!("--storage.tsdb.path={}", world.text("prometheus")),
            format!("--web.listen-address={address}"),
        ];
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut daemon = Daemon::new("prometheus", Path::new("prometheus"), &args, &world.config());
        daemon.start();
        let it = Self { address, _daemon: daemon };
        let processes: usize =
            sites.iter().map(|site| site.controllers.len() + site.agents.len()).sum();
        await_that("all processes are scraped", PATIENCE, || {
            it.query("up == 1").is_some_and(|up| up.len() == processes)
        });
        it
    }

    /// The `data` of a response.
    fn get(&self, path: &str) -> Option<Value> {
        let mut stream = TcpStream::connect(&self.address).ok()?;
        write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (_, body) = answer.split_once("\r\n\r\n")?;
        let body: Value = serde_json::from_str(body).ok()?;
        assert_eq!(body["status"], "success", "{path}: {body}");
        Some(body["data"].clone())
    }

    /// Returns `None` while Prometheus does not respond.
    pub(crate) fn query(&self, query: &str) -> Option<Vec<Sample>> {
        let query: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.get(&format!("query?query={query}"))?;
        let sample = |it: &Value| {
            let labels = serde_json::from_value(it["metric"].clone()).unwrap();
            (labels, it["value"][1].as_str().unwrap().parse().unwrap())
        };
        Some(data["result"].as_array().unwrap().iter().map(sample).collect())
    }

    /// Sites and alerts that fire.
    pub(crate) fn alerts(&self) -> Vec<(String, String)> {
        let data = self.get("alerts").unwrap_or_default();
        let alerts = data["alerts"].as_array().cloned().unwrap_or_default();
        let text = |it: &Value, label: &str| it["labels"][label].as_str().unwrap().to_owned();
        let firing = alerts.iter().filter(|it| it["state"] == "firing");
        firing.map(|it| (text(it, "site"), text(it, "alertname"))).collect()
    }

    #[track_caller]
    pub(crate) fn await_alert(&self, site: &str, name: &str) {
        let alert = (site.to_owned(), name.to_owned());
        await_that(&format!("{alert:?}"), PATIENCE, || self.alerts().contains(&alert));
    }
}

/// Shortens the spans of rules, so that a test can wait for them: to two scrapes at least.
fn shorten_spans(rules: &str) -> String {
    let mut text = String::new();
    let mut digits = String::new();
    for letter in rules.chars() {
        let millis = match letter {
            'm' => Some(400),
            'h' => Some(1_000),
            'd' => Some(3_000),
            _ => None,
        };
        match (millis, digits.parse::<u64>()) {
            _ if letter.is_ascii_digit() => digits.push(letter),
            (Some(millis), Ok(count)) => {
                text += &format!("{}ms", (count * millis).max(2_500));
                digits.clear();
            }
            _ => {
                text += &digits;
                digits.clear();
                text.push(letter);
            }
        }
    }
    text + &digits
}

#[test]
fn spans_of_rules_are_shortened_and_other_numbers_stay() {
    let rules = "x[6h] and y offset 15m, for: 1d, z > 3 * 86400";
    assert_eq!(shorten_spans(rules), "x[6000ms] and y offset 6000ms, for: 3000ms, z > 3 * 86400");
}

//! The environment and the result of the operator's command, as the manual describes them.

use specs::unit::Millis;
use specs::wire::network_check::{PairOrder, PairResult};

use super::{failed, inconclusive, partner_host, passed};
use crate::node::operator_command::CommandResult;

/// `EX_TEMPFAIL`, and the codes of a shell that cannot run a program.
const INCONCLUSIVE_CODES: [i32; 3] = [75, 126, 127];
const RATE_PREFIX: &str = "bytes_per_second=";
const MESSAGE_CHARS_MAX: usize = 200;

/// The operator's replacement of the built-in exchange.
#[derive(Debug, Clone)]
pub struct NetworkCommand {
    /// A shell command.
    pub line: String,
    pub limit: Millis,
}

impl NetworkCommand {
    pub(super) fn result(&self, ended: &CommandResult) -> PairResult {
        let Some(code) = ended.exit_code else {
            return failed(format!("the command did not end within {} s", self.limit.0 / 1_000));
        };
        let mut lines = ended.output.lines().rev().map(str::trim);
        if code == 0 {
            let rate = lines.find_map(|line| line.strip_prefix(RATE_PREFIX)).unwrap_or("0");
            let Ok(rate) = rate.parse() else {
                return inconclusive(format!(
                    "the command printed no integer after `{RATE_PREFIX}`"
                ));
            };
            return passed(rate);
        }
        let mut why = format!("the command exited with {code}");
        if let Some(line) = lines.find(|line| !line.is_empty()) {
            why.push_str(": ");
            why.extend(line.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX));
        }
        if INCONCLUSIVE_CODES.contains(&code) { inconclusive(why) } else { failed(why) }
    }
}

pub(super) fn variables(
    order: &PairOrder,
    port: u16,
    interface: String,
    devices: String,
) -> Vec<(&'static str, String)> {
    vec![
        ("RANK", order.rank.to_string()),
        ("WORLD_SIZE", order.hosts.len().to_string()),
        ("MASTER_ADDR", order.hosts[0].clone()),
        ("MASTER_PORT", port.to_string()),
        ("CUDA_VISIBLE_DEVICES", devices),
        ("SPILLWAY_PAIR_PARTNER", partner_host(order).to_owned()),
        ("SPILLWAY_PAIR_INTERFACE", interface),
        ("SPILLWAY_PAIR_KEY", hex::encode(&order.key.0)),
    ]
}

#[cfg(test)]
mod tests {
    use specs::wire::network_check::PairEnd;

    use super::*;

    fn result(exit_code: Option<i32>, output: &str) -> PairResult {
        let command = NetworkCommand { line: String::new(), limit: Millis(9_000) };
        command.result(&CommandResult { exit_code, output: output.into() })
    }

    #[test]
    fn the_exit_code_decides_and_the_last_lines_explain() {
        assert_eq!(result(Some(0), ""), passed(0));
        assert_eq!(result(Some(0), "bytes_per_second=1\nbytes_per_second=2\ndone\n"), passed(2));
        assert_eq!(result(Some(0), "bytes_per_second=fast").end, PairEnd::Inconclusive);
        assert_eq!(result(Some(3), "a\nb\x07\n\n"), failed("the command exited with 3: b"));
        assert_eq!(result(Some(127), ""), inconclusive("the command exited with 127"));
        assert_eq!(result(None, "a"), failed("the command did not end within 9 s"));
    }
}

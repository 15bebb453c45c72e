//! InfiniBand and RoCE ports in `federation node show`.

use specs::wire::client::NodeView;
use specs::wire::infiniband::PortStatus;

pub(super) fn rows(node: &NodeView) -> impl Iterator<Item = (&'static str, String)> {
    node.ports.iter().map(|port| ("Port", describe(port)))
}

fn describe(port: &PortStatus) -> String {
    let mut text = match port.fault.as_str() {
        "" if port.rate_mbps > 0 => {
            format!("{} is active at {} Gb/s", port.name, f64::from(port.rate_mbps) / 1e3)
        }
        "" => format!("{} is {}", port.name, port.state),
        fault => format!("{} {fault}", port.name),
    };
    if !port.is_required {
        text += " (not required)";
    }
    text += &format!("; errors: {}, link downs: {}", port.errors, port.link_downs);
    if port.is_saturated {
        text += "; a counter is at its maximum, so reset it with `perfquery -R`";
    }
    text
}

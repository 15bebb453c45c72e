//! Parses and classifies the Xid events that the driver writes to the kernel log.
//!
//! NVIDIA's recommended action for each is in `xid/catalogue.txt`, with its source. Where the
//! catalogue defers to the driver, the driver's recommendation applies. That arrives as event 154
//! and through the management library ([`crate::health::Recovery`]).

use alloc::string::String;

mod catalogue;
mod recent_events;

pub use recent_events::{RecentEvents, SAME_SPAN, Source};

/// The consequence of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// It follows another event, is unrelated to the hardware, or defers to the driver.
    Note,
    /// Usually caused by the application.
    Application,
    /// The GPU accepts no new attempts until it has been checked.
    Warning,
    /// The GPU must be reset when its jobs have ended.
    Drain,
    /// The GPU must be reset and proven again.
    Reset,
    /// The machine must be restarted.
    Restart,
    /// An operator must inspect the machine.
    Machine,
}

/// An event of a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverEvent {
    pub code: u32,
    pub class: Class,
}

impl DriverEvent {
    /// An event of which only the code is known.
    #[must_use]
    pub fn of(code: u32) -> Self {
        Self { code, class: catalogue::class(code) }
    }

    /// True if the event comes from the GPU's memory, bus, links or firmware, and not from a program.
    #[must_use]
    pub fn is_hardware_fault(self) -> bool {
        self.class >= Class::Warning
            || CONTAINED_FAULTS.contains(&self.code)
            || LINKS.contains(&self.code)
    }
}

/// A parsed line of the kernel log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventLine {
    /// `0000:06:00`: domain, bus and device, in lower case.
    pub place: String,
    pub event: DriverEvent,
    /// The driver's recommendation, by the management library's number.
    pub recovery: Option<u64>,
}

/// NVIDIA's immediate action for an event. Empty if the catalogue has none.
#[must_use]
pub fn advice(code: u32) -> &'static str {
    catalogue::action(code).unwrap_or_default()
}

/// NVIDIA's name of an event that is common on compute GPUs, or else empty. Source: NVIDIA's Xid
/// catalogue (see `xid/catalogue.txt`) and the label `err_msg` of its `dcgm-exporter`.
#[must_use]
pub fn name(code: u32) -> &'static str {
    match code {
        8 | 43 | 46 => "GPU stopped processing",
        13 => "Graphics Engine Exception",
        31 => "GPU memory page fault",
        32 => "Invalid or corrupted push buffer stream",
        38 => "Driver firmware error",
        45 => "Preemptive cleanup, due to previous errors",
        48 => "Double Bit ECC Error",
        54 => "Auxiliary power is not connected to the GPU board",
        62 | 169 => "Internal micro-controller halt",
        63 => "ECC page retirement or row remapping recording event",
        64 => "ECC page retirement or row remapper recording failure",
        79 => "GPU has fallen off the bus",
        92 => "High single-bit ECC error rate",
        94 => "Contained ECC error",
        95 => "Uncontained ECC error",
        109 => "Context Switch Timeout Error",
        110 => "Security Fault Error",
        119 => "GSP RPC Timeout",
        120 => "GSP Error",
        121 => "C2C Link Error",
        140 => "Unrecovered ECC Error",
        143 => "GPU Initialization Failure",
        74 | 144..=150 | 155 => "NVLINK Error",
        154 => "GPU Recovery Action Changed",
        156 => "Resource Retirement Event",
        157 => "Resource Retirement Failure",
        158 => "GPU Fatal Timeout",
        167 => "PCIE Fatal Timeout",
        171 => "Uncorrectable DRAM Error",
        172 => "Uncorrectable SRAM Error",
        _ => "",
    }
}

/// The event that announces a new recommendation of the driver.
const RECOVERY_CHANGED: u32 = 154;
/// Hardware errors that leave the GPU in service: a remapped row, a contained ECC error, and an error
/// of the link to the processor.
const CONTAINED_FAULTS: [u32; 3] = [63, 94, 121];
/// Events of NVLink 5. Their class depends on the rest of the line.
const LINKS: core::ops::RangeInclusive<u32> = 144..=150;

/// The number after `to` in a line such as
/// `GPU recovery action changed from 0x0 (None) to 0x1 (GPU Reset Required)`.
fn recovery_of(text: &str) -> Option<u64> {
    let (_, rest) = text.split_once("recovery action changed")?;
    let (_, rest) = rest.split_once(" to 0x")?;
    let digits: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
    u64::from_str_radix(&digits, 16).ok()
}

/// The class by the rest of a line:
/// ` NETIR_LINK_EVT Fatal XC0 i0 Link 08 (0x004505c6 0x00000000 …)`.
fn class_of_link(code: u32, text: &str) -> Option<Class> {
    let unit = text.split_whitespace().next()?;
    let (_, numbers) = text.split_once('(')?;
    let mut numbers = numbers.split_whitespace().map(|it| {
        let digits = it.trim_start_matches("0x").trim_end_matches(')');
        u32::from_str_radix(digits, 16).ok()
    });
    let info = numbers.next()??;
    let status = numbers.next()??;
    // `NETIR_LINK_EVT/NETIR_LINK_DOWN` is written by some drivers.
    let mut actions =
        unit.split('/').map(|unit| catalogue::link_action(code, unit, info >> 20 & 0x3f, status));
    let class = catalogue::class_of(actions.find_map(|it| it));
    // The other end may have caused the link to fail, and jobs that need no link can continue.
    let is_of_link = unit.starts_with("NETIR_LINK") || unit.starts_with("NETIR/");
    Some(if is_of_link && class == Class::Reset { Class::Drain } else { class })
}

/// The message of a kernel log line, without the header `priority,sequence,time,flags;`. None if
/// the line has a header but was written by a program, or does not begin with the driver's prefix.
fn driver_message(line: &str) -> Option<&str> {
    let head = line.split_once(';').filter(|(head, _)| head.split(',').count() >= 4);
    let Some((head, message)) = head else { return Some(line) };
    let Ok(priority) = head.split(',').next()?.parse::<u32>() else { return Some(line) };
    // The higher bits are the facility; 0 is the kernel.
    (priority >> 3 == 0 && message.starts_with("NVRM: ")).then_some(message)
}

/// The sequence number of a kernel log line.
#[must_use]
pub fn sequence(line: &str) -> Option<u64> {
    line.split_once(';')?.0.split(',').nth(1)?.parse().ok()
}

/// Reads a line such as `NVRM: Xid (PCI:0000:06:00): 79, pid=1, GPU has fallen off the bus.`
#[must_use]
pub fn parse(line: &str) -> Option<EventLine> {
    let (_, rest) = driver_message(line)?.split_once("Xid (PCI:")?;
    let (place, rest) = rest.split_once("):")?;
    let rest = rest.trim_start();
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    // With MIG, the instance follows: `0000:06:00 GPU-I:05`.
    let place = place.split([' ', '.']).next().unwrap_or(place).to_ascii_lowercase();
    let mut event = DriverEvent::of(digits.parse().ok()?);
    let text = rest.trim_start_matches(|it: char| it.is_ascii_digit() || it == ',');
    if LINKS.contains(&event.code)
        && let Some(class) = class_of_link(event.code, text)
    {
        event.class = class;
    }
    let recovery = if event.code == RECOVERY_CHANGED { recovery_of(text) } else { None };
    Some(EventLine { place, event, recovery })
}

/// Converts a bus id of the management library (`00000000:06:00.0`) to [`EventLine::place`].
#[must_use]
pub fn place_of(bus_id: &str) -> String {
    let id = bus_id.split('.').next().unwrap_or(bus_id).to_ascii_lowercase();
    let Some((domain, rest)) = id.split_once(':') else { return id };
    let short = domain.get(domain.len().saturating_sub(4)..).unwrap_or(domain);
    alloc::format!("{short}:{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xid_lines_are_parsed_with_and_without_a_header() {
        let line = "6,1,2,-;NVRM: Xid (PCI:0000:06:00): 79, pid='<unknown>', GPU has fallen";
        let it = parse(line).unwrap();
        assert_eq!((it.place.as_str(), it.event), ("0000:06:00", DriverEvent::of(79)));
        assert_eq!(parse("NVRM: Xid (PCI:0000:0A:00.0): 31").unwrap().place, "0000:0a:00");
        let instance = parse("NVRM: Xid (PCI:0000:01:00 GPU-I:05): 13, pid=1").unwrap();
        assert_eq!((instance.place.as_str(), instance.event.code), ("0000:01:00", 13));
        for other in ["", "NVRM: loading", "Xid (PCI:0000:06:00)", "Xid (PCI:0000:06:00): x"] {
            assert_eq!(parse(other), None, "{other}");
        }
        // Programs write into the kernel's log, too.
        assert_eq!(parse("14,7,2,-;NVRM: Xid (PCI:0000:06:00): 79, pid=1"), None);
        assert_eq!(parse("6,7,2,-;backup: copied NVRM: Xid (PCI:0000:06:00): 79"), None);
        assert_eq!((sequence("6,7,2,-;x"), sequence("x")), (Some(7), None));
        let line = "NVRM: Xid (PCI:0000:06:00): 154, GPU recovery action changed from 0x0 (None) to \
                    0x2 (Node Reboot Required)";
        assert_eq!(parse(line).unwrap().recovery, Some(2));
        assert_eq!(parse("NVRM: Xid (PCI:0000:06:00): 154, pid=1").unwrap().recovery, None);
        assert_eq!(place_of("00000000:0A:00.0"), "0000:0a:00");
    }

    #[test]
    fn link_events_are_classified_by_cause_and_status() {
        let class = |text: &str| {
            let line = alloc::format!("NVRM: Xid (PCI:0000:06:00): {text} 0x00000000)");
            parse(&line).unwrap().event.class
        };
        for (text, expected) in [
            ("149, NETIR_BER_EVENT Nonfatal XC0 i0 Link 00 (0x00000013 0x00000001", Class::Note),
            ("149, NETIR_LINK_EVT  Fatal   XC0 i0 Link 08 (0x004505c6 0x00000000", Class::Drain),
            (
                "149, NETIR_LINK_EVT/NETIR_LINK_DOWN Fatal XC0 i0 Link 00 (0x02600011 0x00000000",
                Class::Note,
            ),
            ("149, NETIR_MFDE_EVENT Fatal XC0 i0 Link 00 (0x00000014 0x00000001", Class::Reset),
            ("144, SAW_MVB Fatal XC0 i0 Link 00 (0x00000001 0x00000002", Class::Reset),
            ("144, SAW_MVB Nonfatal XC0 i0 Link 00 (0x00000001 0x00000004", Class::Note),
            ("145, RLW_REMAP Nonfatal XC0 i0 Link 00 (0x00000004 0x00000001", Class::Note),
            ("146, TLW_TX_PIPE1 Fatal XC0 i0 Link 00 (0x0000000d 0x00000004", Class::Reset),
            ("150, MSE_WATCHDOG Fatal XC0 i0 Link 00 (0x00000000 0x00000000", Class::Reset),
            ("147, TREX Nonfatal XC0 i0 Link 00 (0x0000000e 0x77777777", Class::Note),
            ("149, what no driver says (yet", Class::Note),
        ] {
            assert_eq!(class(text), expected, "{text}");
        }
    }
}

//! A child process that runs for as long as its agent: it waits for NVML events, and writes each as
//! a line of JSON.

use std::io::{self, Write};

use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, EventSet, Nvml};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use specs::fault::{Fault, FaultCode};

/// The timeout of one wait for an event.
const WAIT_MILLIS: u32 = 1_000;

/// A line of the listener's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ListenerLine {
    Event {
        uuid: String,
        code: u32,
    },
    /// The listener has stopped, for this reason.
    Deaf(String),
}

/// Writes the events of the GPUs with these UUIDs until NVML fails.
///
/// # Errors
/// Writing to `out` fails.
pub fn listen(uuids: &[String], out: &mut impl Write) -> Result<(), Fault> {
    // Die with the agent, which is the only reader.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let ended = match Nvml::init() {
        Ok(nvml) => forward_events(&nvml, uuids, out),
        Err(error) => Ok(error),
    };
    ended
        .and_then(|error| write(out, &ListenerLine::Deaf(error.to_string())))
        .map_err(|error| Fault::new(FaultCode::Internal, format!("cannot tell of events: {error}")))
}

/// Returns the error that ended it.
fn forward_events(nvml: &Nvml, uuids: &[String], out: &mut impl Write) -> io::Result<NvmlError> {
    let found = uuids.iter().filter_map(|uuid| {
        // A missing GPU must not suppress the events of the others.
        let device = nvml.device_by_uuid(uuid.as_str()).ok()?;
        let known = device.supported_event_types().ok()?;
        known.contains(EventTypes::CRITICAL_XID_ERROR).then_some((uuid, device))
    });
    let mut devices: Vec<(&String, Device)> = found.collect();
    let set = match register(nvml, &mut devices) {
        Ok(set) => set,
        Err(error) => return Ok(error),
    };
    loop {
        match set.wait(WAIT_MILLIS) {
            Ok(event) => {
                let code = match event.event_data {
                    Some(XidError::Value(code)) => u32::try_from(code).ok(),
                    Some(XidError::Unknown) | None => None,
                };
                let of = devices.iter().find(|(_, device)| is_same(device, &event.device));
                if let (Some(code), Some((uuid, _))) = (code, of) {
                    write(out, &ListenerLine::Event { uuid: (*uuid).clone(), code })?;
                }
            }
            Err(NvmlError::Timeout) => {}
            Err(error) => return Ok(error),
        }
    }
}

/// Registers as many devices as NVML accepts, and removes the others from the list.
fn register<'a>(
    nvml: &'a Nvml,
    devices: &mut Vec<(&String, Device<'a>)>,
) -> Result<EventSet<'a>, NvmlError> {
    'restart: loop {
        if devices.is_empty() {
            return Err(NvmlError::NotSupported);
        }
        let mut set = nvml.create_event_set()?;
        for (nth, (_, device)) in devices.iter().enumerate() {
            // A failed registration consumes the set, including the devices registered so far.
            match device.register_events(EventTypes::CRITICAL_XID_ERROR, set) {
                Ok(it) => set = it,
                Err(_) => {
                    devices.remove(nth);
                    continue 'restart;
                }
            }
        }
        return Ok(set);
    }
}

/// True if two handles refer to one device. A device that has just been lost no longer reports its
/// UUID.
#[expect(unsafe_code, reason = "the wrapper of the library gives a handle to the careful alone")]
fn is_same(one: &Device, other: &Device) -> bool {
    // SAFETY: the handles are only compared.
    unsafe { one.handle() == other.handle() }
}

fn write(out: &mut impl Write, line: &ListenerLine) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    writeln!(out)?;
    out.flush()
}

//! `sbatch`, `squeue` and their relatives inside a batch script
//! (`specs/decisions/batch-scripts.md`).

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use federation_slurm::commands::{self, Invocation, Site};
use signal_hook::consts::SIGTERM;
use specs::backoff::Backoff;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::CallId;
use specs::unit::Millis;
use specs::wire::job_call::JobCall;
use specs::wire::method::Method;

use crate::protocol::Inbox;
use crate::remote_shell::channel::GangAccess;
use crate::remote_shell::client::connect_to_supervisor;
use crate::slurm::job_calls::exchange;

/// How long a call is repeated while the agent or the leader is unavailable.
const RETRY_SPAN: Millis = Millis(120_000);
const BACKOFF: Backoff = Backoff { base: Millis(50), cap: Millis(1_000) };

/// The job's home, as the supervisor reaches it.
struct HomeSite<'a> {
    env: &'a Env,
    /// It is false from a changing call on. The SIGTERM that the call causes may precede its answer,
    /// and submitit records a failure if `scontrol requeue` is killed.
    obeys_sigterm: Arc<AtomicBool>,
    has_sigterm: Arc<AtomicBool>,
}

/// Runs one of [`commands::NAMES`], and returns its exit code.
pub(crate) fn run(
    env: &Env,
    name: &str,
    arguments: impl Iterator<Item = OsString>,
) -> Result<u8, String> {
    let mut site = HomeSite {
        env,
        obeys_sigterm: Arc::new(AtomicBool::new(true)),
        has_sigterm: Arc::default(),
    };
    signal_hook::flag::register_conditional_default(SIGTERM, site.obeys_sigterm.clone())
        .and_then(|_| signal_hook::flag::register(SIGTERM, site.has_sigterm.clone()))
        .map_err(|error| format!("cannot handle signals: {error}"))?;
    let invocation = Invocation::of_process(arguments, env.clock.wall(), env.random_u64());
    Ok(commands::run(name, &invocation, &mut site))
}

impl Site for HomeSite<'_> {
    fn call(&mut self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, Fault> {
        self.obeys_sigterm.store(!method.changes_state(), Ordering::SeqCst);
        if !method.changes_state() && self.has_sigterm.load(Ordering::SeqCst) {
            return Err(Fault::new(FaultCode::Conflict, "the command was terminated"));
        }
        let id = CallId(u128::from_be_bytes(self.env.random_bytes()));
        let call = JobCall { method, body: Blob(request), id };
        let until = self.env.clock.now().after(RETRY_SPAN);
        let mut pause = BACKOFF.base;
        loop {
            match call_once(&call) {
                Err(fault) if fault.code.is_retryable() && self.env.clock.now() < until => {
                    thread::sleep(Duration::from_millis(pause.0));
                }
                result => return result.map_err(|fault| explain(method, fault)),
            }
            pause = BACKOFF.after(pause);
        }
    }
}

fn call_once(call: &JobCall) -> Result<Vec<u8>, Fault> {
    let mut supervisor = connect_to_supervisor().ok_or_else(outside_job)?;
    Inbox::default().wait::<GangAccess>(&mut supervisor).map_err(|_| outside_job())?;
    exchange(supervisor, call)
}

fn outside_job() -> Fault {
    Fault::new(FaultCode::Forbidden, "only the processes of a running batch script can use this")
        .with_hint("keep the job's SPILLWAY_* variables in the command's environment")
}

fn explain(method: Method, fault: Fault) -> Fault {
    if fault.code == FaultCode::Unimplemented {
        return fault.with_hint("the job's home, or the site at which it runs, needs an upgrade");
    }
    if fault.code.is_retryable() && method.changes_state() {
        let message = format!("the request may or may not have taken effect: {}", fault.message);
        return Fault::new(FaultCode::OutcomeUnknown, message);
    }
    fault
}

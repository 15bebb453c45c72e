//! Sessions in running jobs.

use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, LeaseId, SessionId};
use specs::wire::image::Password;
use specs::wire::session::*;

use super::{Sample, files, sample};

pub(crate) fn all() -> Vec<Sample> {
    let job = JobId(7);
    let session = Session {
        id: SessionId(9),
        kind: SessionKind::Exec,
        user: "ada".parse().unwrap(),
        job,
        epoch: Epoch(2),
        task: 3,
        tenant: "acme".parse().ok(),
    };
    let size = TerminalSize { columns: 80, rows: 24 };
    let terminal = TerminalRequest { name: "xterm".into(), size };
    let command = SessionCommand {
        arguments: vec![Blob(b"sh".into())],
        shell_line: Some(Blob(b"ls".into())),
        terminal: Some(terminal.clone()),
        is_main: true,
    };
    let target = Blob(StreamTarget::Command(command.clone()).encode());
    let query =
        SessionQuery { caller: files::caller(), address: "::1".into(), session: session.clone() };
    let revoked = RevokedSession { position: 1, reason: Fault::new(FaultCode::Forbidden, "no") };
    let connection = Blob(vec![1, 2]);
    vec![
        sample(&JobTask { job, task: 3 }),
        sample(&SessionStores { stores: vec![files::address()], tenant: session.tenant.clone() }),
        sample(&session),
        sample(&StreamRequest { session, target, lease: LeaseId(5) }),
        sample(&size),
        sample(&terminal),
        sample(&command),
        sample(&JobPort { number: 1, is_relative: true }),
        sample(&IncomingConnection { port: 80, number: 2, origin_port: 40_000 }),
        sample(&query),
        sample(&OpenSessions { sessions: vec![query] }),
        sample(&StoreDialed { connection: connection.clone() }),
        sample(&NodeRoute { node: "n1".parse().unwrap(), lease: LeaseId(5), connection }),
        sample(&ReplicaNotice { secret: Password("secret".into()), is_draining: true }),
        sample(&revoked),
        sample(&RevokedSessions { sessions: vec![revoked] }),
    ]
}

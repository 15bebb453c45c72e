//! Messages about secrets.

use specs::codec::Blob;
use specs::id::{Revision, SecretName};
use specs::job::secrets::{JobSecrets, SecretUse};
use specs::unit::Timestamp;
use specs::wire::secret::{
    AttemptSecret, SecretRemoveRequest, SecretSetRequest, SecretSharing, SecretValue, SecretView,
    SecretViews,
};

use super::values::{account, site};
use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let sharing = SecretSharing { peers: vec![site("giga")] };
    let view = SecretView {
        name: name(),
        account: account(),
        shared_with: vec![site("giga")],
        updated_at: Timestamp(9),
    };
    vec![
        sample(&of_job()),
        sample(&of_job().all[0]),
        sample(&of_attempt()),
        sample(&sharing),
        sample(&SecretSetRequest {
            name: name(),
            account: Some(account()),
            value: Some(of_attempt().value),
            sharing: Some(sharing),
        }),
        sample(&SecretRemoveRequest { name: name(), account: Some(account()) }),
        sample(&view),
        sample(&SecretViews { revision: Revision(91), secrets: vec![view] }),
    ]
}

pub(crate) fn of_job() -> JobSecrets {
    let entry =
        SecretUse { name: name(), variable: Some("KEY_PATH".into()), file: Some("key".into()) };
    JobSecrets { all: vec![entry] }
}

pub(crate) fn of_attempt() -> AttemptSecret {
    AttemptSecret {
        name: name(),
        value: SecretValue(b"example".to_vec()),
        sealed: Blob(vec![4, 5]),
    }
}

fn name() -> SecretName {
    "deploy-key".parse().unwrap()
}

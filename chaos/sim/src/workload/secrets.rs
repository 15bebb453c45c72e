//! Jobs that need a secret, which its owner removes for a while.

use federation_core::{Command, CredentialKey, RemoveSecret, SealedSecret, SetSecret, State};
use specs::codec::Blob;
use specs::job::JobSpec;
use specs::job::secrets::SecretUse;
use specs::unit::Timestamp;
use specs::wire::secret::SecretSharing;

use super::accounts;
use crate::world::client::Operation;
use crate::world::{Event, World};

const NAME: &str = "token";

impl World {
    pub(super) fn draw_secret(&mut self, site: usize, spec: &mut JobSpec) {
        if spec.resume.is_none() || !self.rng_resume.chance(300) {
            return;
        }
        let name = NAME.parse().expect("the name is valid");
        spec.secrets.0.all.push(SecretUse { name, variable: Some("TOKEN".into()), file: None });
        let removal = self.rng_resume.range(2_000, 15_000);
        let return_at = removal + self.rng_resume.range(2_000, 10_000);
        self.schedule_in(0, Event::Operate { site, operation: Operation::SetSecrets });
        self.schedule_in(removal, Event::Operate { site, operation: Operation::RemoveSecrets });
        self.schedule_in(return_at, Event::Operate { site, operation: Operation::SetSecrets });
    }

    pub(super) fn remove_secrets(&mut self, site: usize) {
        for key in keys() {
            self.propose_at_leader(site, Command::RemoveSecret(RemoveSecret { key }));
        }
    }

    /// The removal of a peer ends the sharing with it, so owners share again after it has rejoined.
    pub(crate) fn share_secrets_again(&mut self) {
        for site in 0..self.sites.len() {
            let state = self.sites[site].log.latest();
            if keys().any(|key| state.secrets.contains(&key)) {
                self.set_secrets(site);
            }
        }
    }

    /// Repeats itself until all accounts have the secret, and share it with the peers.
    pub(super) fn set_secrets(&mut self, site: usize) {
        let state = self.sites[site].log.latest();
        let missing = keys().filter(|key| {
            state.secrets.get(key).is_none_or(|it| it.shared_with.len() < state.peers.len())
        });
        let commands: Vec<Command> = missing.map(|key| shared_secret(state, key)).collect();
        if !commands.is_empty() || state.peers.len() + 1 < self.sites.len() {
            self.schedule_in(1_000, Event::Operate { site, operation: Operation::SetSecrets });
        }
        commands.into_iter().for_each(|command| self.propose_at_leader(site, command));
    }
}

fn keys() -> impl Iterator<Item = CredentialKey> {
    accounts::top_level().map(|account| CredentialKey { account, name: NAME.into() })
}

fn shared_secret(state: &State, key: CredentialKey) -> Command {
    let sealed = Blob(b"sealed".to_vec());
    let value = Some(SealedSecret { sealed, bytes: 1, is_binary: false, updated_at: Timestamp(1) });
    let sharing = Some(SecretSharing { peers: state.peers.keys().cloned().collect() });
    Command::SetSecret(SetSecret { key, value, sharing })
}

//! Jobs with an image, and the registry logins of their accounts, in the runs that enable them.

use federation_core::{Command, CredentialKey, RegistryLogin, SetRegistryLogin};
use specs::codec::Blob;
use specs::id::SiteId;
use specs::job::JobSpec;
use specs::job::container::ContainerSpec;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::accounts;
use crate::world::World;

const REGISTRY: &str = "registry.example";

impl World {
    /// Gives half of the jobs an image. Logins change while plans and loans are in flight.
    pub(super) fn draw_image(&mut self, site: usize, spec: &mut JobSpec) {
        let state = self.sites[site].log.latest();
        if !self.knobs.has_images || state.version < ClusterVersion::IMAGES {
            return;
        }
        let mut peers: Vec<SiteId> = state.peers.keys().cloned().collect();
        // Only small jobs need the login, so that most can run at home if it is not shared.
        let is_private =
            spec.nodes == 1 && spec.gpus_per_node.0 <= 1 && spec.gpu_classes.is_empty();
        if self.rng_images.chance(500) {
            let registry = if is_private { REGISTRY } else { "public.example" };
            spec.container = Some(Box::new(ContainerSpec::of(format!("{registry}/trainer"))));
            spec.require_features();
        }
        if self.healing || self.rng_images.chance(700) {
            return;
        }
        peers.retain(|_| self.rng_images.chance(300));
        let home = self.sites[site].name.clone();
        self.oracle.shared_logins.extend(peers.iter().map(|peer| (home.clone(), peer.clone())));
        let login = self.rng_images.chance(600).then(|| RegistryLogin {
            username: "ada".into(),
            sealed: Blob(vec![1]),
            shared_with: peers,
            updated_at: Timestamp(0),
        });
        let key = CredentialKey { account: accounts::of(spec), name: REGISTRY.into() };
        self.propose_at_leader(site, Command::SetRegistryLogin(SetRegistryLogin { key, login }));
    }
}

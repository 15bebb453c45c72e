//! Messages about containers, their images, and registry logins.

use specs::codec::Blob;
use specs::id::{LeaseId, Revision};
use specs::job::container::ContainerSpec;
use specs::unit::Timestamp;
use specs::wire::client::{
    RegistryLoginRequest, RegistryLoginView, RegistryLoginViews, RegistryLogoutRequest,
};
use specs::wire::image::{
    ContainerSupport, ImageOrder, ImageStatus, Password, PullProgress, RegistryCredential,
    ResolvedImage, StepLogin,
};

use super::values::{account, site};
use super::{Sample, sample};

pub(crate) const PROGRESS: PullProgress = PullProgress { downloaded_bytes: 5_000, nodes_ready: 3 };

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&container()),
        sample(&support()),
        sample(&resolved()),
        sample(&status()),
        sample(&order()),
        sample(&PROGRESS),
        sample(&credential()),
        sample(&step_login()),
        sample(&RegistryLoginRequest {
            registry: "nvcr.io".to_owned(),
            account: Some(account()),
            username: "ada".to_owned(),
            password: Password("example".to_owned()),
            shared_with: vec![site("giga")],
        }),
        sample(&RegistryLogoutRequest { registry: "ghcr.io".to_owned(), account: Some(account()) }),
        sample(&login_view()),
        sample(&RegistryLoginViews { revision: Revision(91), logins: vec![login_view()] }),
    ]
}

pub(crate) fn container() -> ContainerSpec {
    let mounts = vec!["/data/corpus:/data:ro".to_owned()];
    ContainerSpec { image: "pytorch/pytorch".to_owned(), mounts, keeps_user: true }
}

pub(crate) fn support() -> ContainerSupport {
    ContainerSupport {
        is_pod: true,
        obstacle: "Podman is not installed".to_owned(),
        gpu_obstacle: "there is no CDI file".to_owned(),
        runtime: "runc".to_owned(),
        root_obstacle: "the kernel is too old".to_owned(),
        mounts: vec!["/data:ro".to_owned()],
    }
}

pub(crate) fn resolved() -> ResolvedImage {
    ResolvedImage { id: "0a".to_owned(), digest: "sha256:0b".to_owned(), lacks_root: true }
}

pub(crate) fn status() -> ImageStatus {
    ImageStatus { lease: LeaseId(42), downloaded_bytes: 7_000, image: Some(resolved()) }
}

pub(crate) fn order() -> ImageOrder {
    ImageOrder { image: resolved(), may_start: true }
}

pub(crate) fn step_login() -> StepLogin {
    StepLogin { registry: "nvcr.io".into(), credential: credential() }
}

pub(crate) fn credential() -> RegistryCredential {
    let password = Password("example".to_owned());
    RegistryCredential { username: "ada".to_owned(), password, sealed: Blob(vec![4, 5]) }
}

fn login_view() -> RegistryLoginView {
    RegistryLoginView {
        registry: "docker.io".to_owned(),
        account: account(),
        username: "bob".to_owned(),
        shared_with: vec![site("giga")],
        updated_at: Timestamp(1_780_000_000_009),
    }
}

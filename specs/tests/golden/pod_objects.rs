//! Samples of the ConfigMaps and Secrets of a job.

use specs::codec::Blob;
use specs::job::pod::objects::{AccountSecret, AccountSecretKey, ConfigMap, PodObjects};

pub(crate) fn config_map() -> ConfigMap {
    ConfigMap { name: "code".into(), data: [("run.sh".into(), Blob(b"true".to_vec()))].into() }
}

pub(crate) fn objects() -> PodObjects {
    let key = AccountSecretKey { key: "user".into(), secret: "db.user".parse().unwrap() };
    PodObjects {
        config_maps: vec!["code".into()],
        account_secrets: vec![AccountSecret { name: "db".into(), keys: vec![key] }],
        spills_with_secrets: true,
    }
}

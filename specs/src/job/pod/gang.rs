//! The pods of a distributed workload as the nodes of one gang.

use alloc::string::String;

crate::enumeration! {
    /// The kind of workload. It determines the variables and the files that the nodes get.
    pub enum GangKind {
        /// An Indexed Job, alone or in a JobSet.
        1 => Indexed = "indexed",
        2 => PyTorch = "pytorch",
        3 => Mpi = "mpi",
    }
}

crate::message! {
    pub struct PodGang {
        1 => kind: GangKind,
        /// The host name of the master or the launcher; empty if there is none.
        2 => first_host: String,
        /// The host name of a worker is this, followed by its index.
        3 => host_prefix: String,
        /// The name of the headless Service; empty if each pod has its own Service.
        4 => subdomain: String,
        5 => namespace: String,
    }
}

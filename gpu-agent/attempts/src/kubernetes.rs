//! What a Kubernetes workload finds in place of its cluster: host names, objects, and the files of
//! MPIJobs.

pub(crate) mod mpi_job;
pub mod pod_hosts;
pub mod pod_objects;
pub mod pod_options;

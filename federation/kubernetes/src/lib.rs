//! Reads Kubernetes workloads as jobs.

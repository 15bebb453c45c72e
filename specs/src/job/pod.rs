//! What a Kubernetes Job needs besides its image and its command: variables that are expanded on
//! the node, volumes, and the objects of a namespace.

mod entry_point;
pub mod fields;
pub mod gang;
pub mod mpi;
pub mod objects;
pub mod passed;
pub mod resources;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{JobSpec, JobSpecError};

/// The variable with the index of an element of an Indexed Job.
pub const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The folder in a pod that has the agent and its files.
pub const AGENT_FOLDER: &str = "/.spillway";
/// Most bytes of all variables and volumes together. Requests to engines repeat them.
pub const OPTIONS_BYTES_MAX: usize = 16_384;
/// Longest name of an object in Kubernetes.
const NAME_BYTES_MAX: usize = 253;

crate::enumeration! {
    /// Where the value of a variable, or the content of a volume, comes from.
    pub enum PodSource {
        /// A variable with references to earlier ones, or an empty directory.
        1 => Inline = "inline",
        /// An empty directory in memory.
        2 => Memory = "memory",
        3 => Secret = "secret",
        4 => ConfigMap = "configMap",
        5 => Claim = "claim",
    }
}

crate::message! {
    /// With these options, references such as `$(NAME)` in the job's command are expanded.
    #[derive(Default)]
    pub struct PodOptions {
        /// The tasks get [`INDEX_VARIABLE`].
        1 => is_indexed: bool,
        /// The command is appended to the image's entry point, and does not replace it.
        2 => keeps_entry_point: bool,
        /// In the order of their definition. Those of [`JobSpec::env`] override them.
        3 => variables: Vec<PodVariable>,
        4 => volumes: Vec<PodVolume>,
        /// The fields that an engine adds to the pod, as a partial `PodSpec` in JSON; empty for
        /// none. The first of its `containers` is that of the job.
        800 => passed: String,
        801 => gang: Option<gang::PodGang>,
        802 => resources: Option<resources::PodResources>,
        /// An engine gives the pod the runtime class `nvidia` if its cluster has that class.
        810 => uses_nvidia_runtime: bool,
        830 => host: Option<gang::PodHost>,
        850 => mpi: Option<mpi::MpiOptions>,
        860 => objects: crate::codec::OrDefault<objects::PodObjects>,
    }

    pub struct PodVariable {
        /// For all keys of an object, the prefix of their names.
        1 => name: String,
        2 => source: PodSource,
        /// The text with its references, or the name of the object.
        3 => value: String,
        /// Empty for all keys of the object.
        4 => key: String,
        5 => is_optional: bool,
    }

    pub struct PodVolume {
        /// Where the container sees it.
        1 => path: String,
        2 => source: PodSource,
        /// The name of the object; empty for an empty directory.
        3 => object: String,
        4 => sub_path: String,
        5 => is_read_only: bool,
        6 => is_optional: bool,
        /// The limit of an empty directory; zero for none.
        7 => size_mib: u32,
        /// The mode of the files of a Secret or a ConfigMap.
        8 => mode: Option<u32>,
        /// The keys to show; empty for all.
        9 => items: Vec<PodItem>,
        /// Mounts of the same name share one empty directory; empty if it has only this mount.
        860 => name: String,
        /// The pod's agent writes its files. Only a request to an engine has this.
        861 => is_written: bool,
    }

    /// A key of a Secret or a ConfigMap as a file of a volume.
    pub struct PodItem {
        1 => key: String,
        2 => path: String,
        860 => mode: Option<u32>,
    }
}

impl PodSource {
    /// True for an object of a namespace.
    #[must_use]
    pub fn is_object(self) -> bool {
        match self {
            Self::Inline | Self::Memory => false,
            Self::Secret | Self::ConfigMap | Self::Claim => true,
        }
    }
}

impl PodOptions {
    /// Names the first field that refers to an object of a namespace, as a Job file has it.
    #[must_use]
    pub fn first_object(&self) -> Option<String> {
        let objects = &self.objects;
        let volume = self.volumes.iter().find(|it| objects.needs_namespace(it.source, &it.object));
        if let Some(volume) = volume {
            let is_claim = volume.source == PodSource::Claim;
            let field = if is_claim { "persistentVolumeClaim" } else { volume.source.as_str() };
            return Some(format!("`volumes[].{field}` ({})", volume.object));
        }
        let variable =
            self.variables.iter().find(|it| objects.needs_namespace(it.source, &it.value))?;
        let PodVariable { source, value, .. } = variable;
        if variable.key.is_empty() {
            return Some(format!("`envFrom[].{source}Ref` ({value})"));
        }
        Some(format!("`env[].valueFrom.{source}KeyRef` ({value})"))
    }

    /// Checks the rules that the types do not enforce.
    ///
    /// # Errors
    /// The first field that breaks one.
    pub fn check(&self) -> Result<(), JobSpecError> {
        self.check_gang_and_host()?;
        if crate::codec::Message::encode(self).len() - self.first_node_bytes() > OPTIONS_BYTES_MAX {
            let reason = format!(
                "its variables, volumes and passed fields exceed {OPTIONS_BYTES_MAX} bytes"
            );
            return Err(JobSpecError { path: "spec.kubernetes", reason });
        }
        let variables = self.variables.iter().try_for_each(PodVariable::check);
        variables.map_err(|reason| JobSpecError { path: "spec.kubernetes.env", reason })?;
        let mut volumes = self.volumes.iter().enumerate();
        let volumes = volumes.try_for_each(|(nth, it)| it.check(&self.volumes[..nth]));
        volumes.map_err(|reason| JobSpecError { path: "spec.kubernetes.volumes", reason })
    }

    pub(super) fn check_with(&self, spec: &JobSpec) -> Result<(), JobSpecError> {
        if spec.container.is_none() {
            let reason = "needs `spec.run.image`".into();
            return Err(JobSpecError { path: "spec.kubernetes", reason });
        }
        if let Some(field) = self.first_object().filter(|_| spec.placement.spill) {
            let reason = format!("must be false, because {field} exists only at the job's home");
            return Err(JobSpecError { path: "spec.placement.spill", reason });
        }
        mpi::check(spec)?;
        self.check()?;
        self.check_volume_paths()
    }
}

impl JobSpec {
    /// See [`PodOptions::passed`].
    #[must_use]
    pub fn passed_fields(&self) -> &str {
        self.pod.as_ref().map_or("", |pod| &pod.passed)
    }

    /// See [`PodOptions::first_object`].
    #[must_use]
    pub fn first_object(&self) -> Option<String> {
        self.pod.as_ref()?.first_object()
    }
}

impl PodVariable {
    fn check(&self) -> Result<(), String> {
        let Self { name, source, value, key, .. } = self;
        let is_prefix = source.is_object() && key.is_empty();
        if (name.is_empty() && !is_prefix) || name.contains(['=', '\0']) || value.contains('\0') {
            return Err(format!("`{name}` is not the name of a variable, or its value has a NUL"));
        }
        if name.starts_with("SPILLWAY_") {
            return Err(format!("`{name}` is set by Spillway and cannot be chosen"));
        }
        match source {
            PodSource::Inline => Ok(()),
            PodSource::Secret | PodSource::ConfigMap => check_object_name(value),
            PodSource::Memory | PodSource::Claim => Err(format!("a variable has no {source}")),
        }
    }
}

impl PodVolume {
    pub(crate) fn check(&self, earlier: &[Self]) -> Result<(), String> {
        let path = self.path.trim_end_matches('/');
        let is_plain = !path.contains(char::is_control) && !path.split('/').any(|it| it == "..");
        let is_reserved = path.starts_with(AGENT_FOLDER)
            || (path != "/dev/shm" && super::container::is_reserved_target(path));
        if !path.starts_with('/') || !is_plain || is_reserved {
            return Err(format!("nothing can be mounted at `{}`", self.path));
        }
        if earlier.iter().any(|other| other.path.trim_end_matches('/') == path) {
            return Err(format!("two volumes are mounted at `{path}`"));
        }
        if self.source.is_object() { check_object_name(&self.object) } else { Ok(()) }
    }
}

fn check_object_name(name: &str) -> Result<(), String> {
    let is_plain = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.'));
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !is_plain {
        return Err(format!("`{name}` is not the name of an object: use a-z, 0-9, '-' and '.'"));
    }
    Ok(())
}

/// Replaces each `$(NAME)` as Kubernetes does: `$$` stands for `$`, and an unknown name stays.
pub fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> String {
    rewrite(text, "$", |name| value_of(name).unwrap_or_else(|| format!("$({name})")))
}

/// The text in a form in which [`expand`] leaves the references to these names alone.
pub fn escape_references(text: &str, is_escaped: impl Fn(&str) -> bool) -> String {
    rewrite(text, "$$", |name| format!("{}$({name})", if is_escaped(name) { "$" } else { "" }))
}

fn rewrite(text: &str, for_escape: &str, for_reference: impl Fn(&str) -> String) -> String {
    let mut result = String::new();
    let mut rest = text;
    let last_close = text.rfind(')');
    while let Some((before, after)) = rest.split_once('$') {
        result.push_str(before);
        let may_close = last_close.is_some_and(|at| text.len() - at <= after.len());
        let reference = after.strip_prefix('(').filter(|_| may_close);
        rest = if let Some(after) = after.strip_prefix('$') {
            result.push_str(for_escape);
            after
        } else if let Some((name, after)) = reference.and_then(|it| it.split_once(')')) {
            result.push_str(&for_reference(name));
            after
        } else {
            result.push('$');
            after
        };
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> String {
        expand(text, |name| (name == "A").then(|| "$(A)1".into()))
    }

    #[test]
    fn references_are_expanded_once() {
        for (text, expected) in [
            ("x$(A)y$(A)", "x$(A)1y$(A)1"),
            ("$$(A) $$$(A) $$", "$(A) $$(A)1 $"),
            ("$(B) $(date +%s) $((1 + 2))", "$(B) $(date +%s) $((1 + 2))"),
            ("$A ${A} $ $(A", "$A ${A} $ $(A"),
        ] {
            assert_eq!(expanded(text), expected);
        }
    }

    #[test]
    fn an_escaped_reference_stays() {
        assert_eq!(expanded(&escape_references("$(A) $$(A)", |_| true)), "$(A) $(A)");
    }
}

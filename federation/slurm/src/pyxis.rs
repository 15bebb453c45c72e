//! The container options that the Pyxis plug-in adds to `sbatch` and `srun`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use specs::job::container::{ContainerSpec, Mount};
use specs::job::image::ImageSource;

use crate::getopt::Given;

/// The first argument of the `srun` that runs a whole batch script in a container.
pub const WHOLE_SCRIPT: &str = "--whole-script";

const IMAGE: &str = "container-image";
const MOUNTS: &str = "container-mounts";
const NAME: &str = "container-name";
const VALUED: [&str; 7] = [
    IMAGE,
    MOUNTS,
    NAME,
    "container-env",
    "container-save",
    "container-unshare",
    "container-workdir",
];
/// The values of these options accumulate.
pub(crate) const LISTS: [&str; 2] = [MOUNTS, "container-env"];
/// Each switch, and its opposite.
const SWITCHES: [[&str; 2]; 5] = [
    ["container-entrypoint", "no-container-entrypoint"],
    ["container-mount-home", "no-container-mount-home"],
    ["container-readonly", "container-writable"],
    ["container-remap-root", "no-container-remap-root"],
    ["container-writable", "container-readonly"],
];
const ONLY_WITH_PYXIS: [&str; 3] = ["container-readonly", "container-save", "container-unshare"];
/// These flags describe what every mount is anyway.
const DEFAULT_FLAGS: &str =
    "bind nodev nosuid private rbind rprivate rw x-create=auto x-create=dir x-create=file";

/// The container of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PyxisOptions {
    /// Later options override earlier ones.
    given: Vec<Given>,
}

/// True for the name of an option of Pyxis.
#[must_use]
pub fn is_option(name: &str) -> bool {
    VALUED.contains(&name) || SWITCHES.as_flattened().contains(&name)
}

/// A script's command without the result of [`PyxisOptions::script_prefix`].
#[must_use]
pub fn without_prefix(command: &[String]) -> &[String] {
    let has_prefix = command.get(1).is_some_and(|word| word == WHOLE_SCRIPT);
    let end = command.iter().position(|word| word == "--").filter(|_| has_prefix);
    end.map_or(command, |end| &command[end + 1..])
}

impl PyxisOptions {
    /// None if neither the options nor the `PYXIS_*` variables name an image or a container.
    ///
    /// # Errors
    /// The image or the name is empty.
    pub fn read(
        options: &[Given],
        variables: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, String> {
        let mut given = from_variables(variables);
        given.retain(|default| options.iter().all(|option| option.name != default.name));
        given.extend(options.iter().filter(|option| is_option(option.name)).cloned());
        let read = Self { given };
        if let Some(name) = [IMAGE, NAME].into_iter().find(|name| read.value(name) == Some("")) {
            return Err(format!("--{name} is empty; check that its variable is set"));
        }
        Ok((read.value(IMAGE).is_some() || read.value(NAME).is_some()).then_some(read))
    }

    /// The options as arguments of `srun`. Slurm passes only the last of equal options to its nodes,
    /// so each list becomes one option.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let single = self.given.iter().filter(|option| !LISTS.contains(&option.name));
        let single = single.map(|Given { name, value }| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        });
        let lists = LISTS.into_iter().filter(|name| self.list(name).next().is_some());
        let lists =
            lists.map(|name| format!("--{name}={}", self.list(name).collect::<Vec<_>>().join(",")));
        single.chain(lists).collect()
    }

    #[must_use]
    pub fn with_mount(mut self, mount: &str) -> Self {
        self.given.push(Given { name: MOUNTS, value: Some(mount.into()) });
        self
    }

    /// What precedes the command of a script that has these options as directives. An agent of an
    /// earlier release refuses it, so the script never runs outside its container.
    #[must_use]
    pub fn script_prefix(&self) -> Vec<String> {
        [vec!["srun".into(), WHOLE_SCRIPT.into()], self.words(), vec!["--".into()]].concat()
    }

    /// Empty for a container that ends with its step. Pyxis allows flags after a colon.
    #[must_use]
    pub fn name(&self) -> &str {
        self.value(NAME).and_then(|name| name.split(':').next()).unwrap_or_default()
    }

    #[must_use]
    pub fn workdir(&self) -> &str {
        self.value("container-workdir").unwrap_or_default()
    }

    #[must_use]
    pub fn uses_entry_point(&self) -> bool {
        self.switch("container-entrypoint") == Some(true)
    }

    /// The variables whose values replace those of the image.
    #[must_use]
    pub fn kept_variables(&self) -> Vec<String> {
        let home = self.mounts_home().then_some("HOME");
        self.list("container-env").chain(home).map(str::to_owned).collect()
    }

    /// The container as an agent builds it. The image is empty if only a name is given.
    ///
    /// # Errors
    /// An option is invalid, or needs Pyxis itself.
    pub fn spec(&self, directory: &Path, home: &str) -> Result<ContainerSpec, String> {
        if let Some(name) = ONLY_WITH_PYXIS.into_iter().find(|it| self.switch(it) == Some(true)) {
            return Err(format!("--{name} needs a Slurm engine with Pyxis; remove the option"));
        }
        let mut mounts: Vec<Mount> = Vec::new();
        for text in self.mounts_home().then_some(home).into_iter().chain(self.list(MOUNTS)) {
            let mount = read_mount(text, directory).map_err(|why| format!("--{MOUNTS}: {why}"))?;
            mounts.retain(|earlier| earlier.target != mount.target);
            // A container has the devices that its job may use.
            let is_device = mount.source == mount.target && mount.source.starts_with("/dev/");
            mounts.extend((!is_device).then_some(mount));
        }
        Ok(ContainerSpec {
            image: self.value(IMAGE).map(read_image).transpose()?.unwrap_or_default(),
            mounts: mounts.iter().map(Mount::to_string).collect(),
            keeps_user: self.switch("container-remap-root") == Some(false),
        })
    }

    fn mounts_home(&self) -> bool {
        self.switch("container-mount-home") == Some(true)
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.given.iter().rfind(|option| option.name == name).map(Given::text)
    }

    fn list(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let named = self.given.iter().filter(move |option| option.name == name);
        named.flat_map(|option| option.text().split(',')).filter(|entry| !entry.is_empty())
    }

    /// False if the option's opposite was given last.
    fn switch(&self, name: &str) -> Option<bool> {
        let mut names = self.given.iter().map(|option| option.name);
        names.rfind(|it| *it == name || SWITCHES.contains(&[name, *it])).map(|last| last == name)
    }
}

fn from_variables(variables: &BTreeMap<String, String>) -> Vec<Given> {
    let valued = VALUED
        .into_iter()
        .filter_map(|name| Some(Given { name, value: Some(variable(variables, name)?.clone()) }));
    let switches = SWITCHES.into_iter().filter_map(|[on, off]| {
        let is_on =
            ["1", "y", "yes", "true"].contains(&variable(variables, on)?.to_lowercase().as_str());
        Some(Given { name: if is_on { on } else { off }, value: None })
    });
    valued.chain(switches).collect()
}

fn variable<'a>(variables: &'a BTreeMap<String, String>, option: &str) -> Option<&'a String> {
    let name = format!("PYXIS_{}", option.to_uppercase().replace('-', "_"));
    variables.get(&name).filter(|value| !value.is_empty())
}

/// Converts `[USER@][REGISTRY#]IMAGE[:TAG]`. The account's login replaces the user.
fn read_image(text: &str) -> Result<String, String> {
    if text.starts_with(['/', '.', '~'])
        || [".sqsh", ".squashfs"].iter().any(|it| text.ends_with(it))
    {
        return Err(format!(
            "`{text}` is a squashfs file, which needs a Slurm engine with Pyxis; name the image that it \
             was imported from, such as `nvcr.io#nvidia/pytorch:25.10-py3`, or `oci-archive:PATH`"
        ));
    }
    let bare = text.strip_prefix("docker://").unwrap_or(text);
    let with_user = bare
        .split_once('@')
        .filter(|(user, rest)| !user.contains(['/', '#', ':']) && !rest.starts_with("sha256:"));
    let bare = with_user.map_or(bare, |(_, rest)| rest);
    if !bare.contains(['/', '#']) && bare.split(':').next().is_some_and(|name| name.contains('.')) {
        return Err(format!(
            "--{IMAGE} `{text}` is only a registry; in a directive, write `\\#` for `#`"
        ));
    }
    let image = bare.replacen('#', "/", 1).replacen("dockerd://", "docker-daemon:", 1);
    // Enroot takes a digest in place of the tag.
    let image = image.replacen(":sha256:", "@sha256:", 1);
    let source: ImageSource = image.parse().map_err(|why| format!("--{IMAGE} `{text}`: {why}"))?;
    // Docker's syntax would take such a host as an account at Docker Hub.
    if let Some((host, _)) = bare.split_once('#')
        && !host.contains(['.', ':'])
        && source.registry() != Some(host)
    {
        return Err(format!(
            "--{IMAGE} `{text}`: add the domain or the port of the registry `{host}`"
        ));
    }
    Ok(image)
}

/// Reads `SOURCE[:TARGET[:FLAG+…]]`.
fn read_mount(text: &str, directory: &Path) -> Result<Mount, String> {
    let mut parts = text.splitn(3, ':');
    let source = parts.next().unwrap_or_default();
    if !source.starts_with(['/', '.']) {
        return Err(format!("the source of `{text}` has to begin with `/` or `.`"));
    }
    let mut absolute = PathBuf::new();
    for component in directory.join(source).components() {
        if component == Component::ParentDir {
            absolute.pop();
        } else {
            absolute.push(component);
        }
    }
    let source = absolute.to_string_lossy();
    let mut mount: Mount = format!("{source}:{}", parts.next().unwrap_or(&source)).parse()?;
    for flag in parts.flat_map(|flags| flags.split('+')).filter(|flag| !flag.is_empty()) {
        if flag == "ro" {
            mount.is_read_only = true;
        } else if !DEFAULT_FLAGS.split(' ').any(|known| known == flag) {
            return Err(format!(
                "the flag `{flag}` needs a Slurm engine with Pyxis; use `ro` or `rw`"
            ));
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Program, parse};

    fn spec(line: &str) -> Result<ContainerSpec, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let variables = [("PYXIS_CONTAINER_IMAGE".to_owned(), "ubuntu".to_owned())].into();
        let options = PyxisOptions::read(&parse(Program::Srun, &words).options, &variables)?;
        options.unwrap().spec(Path::new("/project/run"), "/home/ada")
    }

    #[test]
    fn enroot_image_names_become_docker_names() {
        let pinned = format!("ubuntu@sha256:{}", "a".repeat(64));
        for [given, expected] in [
            ["nvcr.io#nvidia/pytorch:25.10-py3", "nvcr.io/nvidia/pytorch:25.10-py3"],
            ["docker://$oauthtoken@nvcr.io#nvidia/cuda", "nvcr.io/nvidia/cuda"],
            ["dockerd://mine:1", "docker-daemon:mine:1"],
            [&pinned, &pinned],
        ] {
            assert_eq!(spec(&format!("--container-image={given}")).unwrap().image, expected);
        }
    }

    #[test]
    fn mounts_accumulate_and_the_last_switch_counts() {
        let line = "--container-mounts=/a:/b,../x:/b:ro+rprivate,/dev/infiniband --container-mounts=. \
                    --container-remap-root --no-container-remap-root --container-mount-home";
        let spec = spec(line).unwrap();
        assert_eq!(spec.mounts, ["/home/ada", "/project/x:/b:ro", "/project/run"]);
        assert_eq!(spec.image, "ubuntu");
        assert!(spec.keeps_user);
    }

    #[test]
    fn options_that_cannot_work_are_refused_with_advice() {
        for [line, advice] in [
            ["--container-image=a.sqsh", "imported from"],
            ["--container-image=nvcr.io", "in a directive"],
            ["--container-image=", "variable"],
            ["--container-image=hub#a/b", "domain"],
            ["--container-save=a.sqsh", "remove"],
            ["--container-mounts=:/data", "begin with"],
            ["--container-mounts=/a:/b:rshared", "`ro`"],
        ] {
            assert!(spec(line).unwrap_err().contains(advice), "{line}");
        }
    }
}

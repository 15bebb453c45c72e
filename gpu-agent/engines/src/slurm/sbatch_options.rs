//! Finds the operator's options for `sbatch` with which the engine would lose track of its jobs.

use specs::wire::engine::EngineAdvice;

const CLUSTERS: KnownOption =
    KnownOption { long: "--clusters", shortest: "--cluster", short: Some("-M"), has_value: true };
const EXCLUDE: KnownOption =
    KnownOption { long: "--exclude", shortest: "--exclud", short: Some("-x"), has_value: true };
/// With each of these, a submission does not return one Slurm job that runs the agents.
const UNUSABLE: [KnownOption; 6] = [
    KnownOption { long: "--array", shortest: "--ar", short: Some("-a"), has_value: true },
    KnownOption { long: "--test-only", shortest: "--te", short: None, has_value: false },
    KnownOption { long: "--uid", shortest: "--ui", short: None, has_value: true },
    KnownOption { long: "--wait", shortest: "--wait", short: Some("-W"), has_value: false },
    KnownOption { long: "--wrap", shortest: "--wr", short: None, has_value: true },
    KnownOption { long: ":", shortest: ":", short: None, has_value: false },
];

#[derive(Default)]
pub(super) struct SbatchOptions {
    pub kept: Vec<String>,
    /// The cluster that the options select.
    pub cluster: Option<String>,
    /// One for each option that is omitted or narrowed.
    pub mistakes: Vec<EngineAdvice>,
}

struct KnownOption {
    long: &'static str,
    /// The shortest abbreviation that `sbatch` accepts.
    shortest: &'static str,
    short: Option<&'static str>,
    has_value: bool,
}

impl SbatchOptions {
    pub(super) fn read(words: &[String]) -> Self {
        let mut options = Self::default();
        let mut rest = words.iter().map(String::as_str);
        while let Some(word) = rest.next() {
            if let Some(clusters) = CLUSTERS.value(word, &mut rest) {
                options.select(clusters);
            } else if UNUSABLE.iter().any(|option| option.value(word, &mut rest).is_some()) {
                options.mistakes.push(EngineAdvice {
                    problem: format!("the engine cannot track Slurm jobs with the option `{word}`"),
                    remedy: "remove it from --sbatch-option".into(),
                });
            } else {
                options.kept.push(word.to_owned());
            }
        }
        options
    }

    fn select(&mut self, clusters: &str) {
        let first = clusters.split(',').next().filter(|name| !["", "all"].contains(name));
        self.cluster = first.map(str::to_owned);
        if first != Some(clusters) {
            self.mistakes.push(EngineAdvice {
                problem: format!("`--clusters={clusters}` does not name exactly one cluster"),
                remedy: "run one engine for each cluster".into(),
            });
        }
    }
}

/// The machines that the options exclude, unless a file lists them.
pub(super) fn excluded(words: &[String]) -> Option<String> {
    let mut list = None;
    let mut rest = words.iter().map(String::as_str);
    while let Some(word) = rest.next() {
        list = EXCLUDE.value(word, &mut rest).or(list);
    }
    list.filter(|list| !list.is_empty() && !list.contains('/')).map(str::to_owned)
}

impl KnownOption {
    /// None if `word` is another option. A value that is not attached is taken from `rest`.
    fn value<'a>(
        &self,
        word: &'a str,
        rest: &mut impl Iterator<Item = &'a str>,
    ) -> Option<&'a str> {
        let (name, attached) = word.split_once('=').unwrap_or((word, ""));
        let is_long = name.starts_with(self.shortest) && self.long.starts_with(name);
        let attached = if is_long { attached } else { word.strip_prefix(self.short?)? };
        let is_separate = self.has_value && attached.is_empty() && name == word;
        Some(if is_separate { rest.next().unwrap_or_default() } else { attached })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_an_option_is_found() {
        for line in ["--clusters=x -W", "--cluster x --arr=1-2", "-Mx -a 1", "-M x,y"] {
            let words = line.split(' ').chain(["--wait-all-nodes=1"]).map(str::to_owned);
            let options = SbatchOptions::read(&words.collect::<Vec<_>>());
            assert_eq!(options.cluster.as_deref(), Some("x"), "{line}");
            assert_eq!(options.kept, ["--wait-all-nodes=1"], "{line}");
            assert_eq!(options.mistakes.len(), 1, "{line}");
        }
    }
}

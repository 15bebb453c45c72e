//! `results.json`: the last burn-ins of each GPU, for the site to compare with others.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use specs::codec::Message;
use specs::gpu::{BurnInResult, GpuInfo, RESULTS_MAX};
use specs::id::{GpuIndex, SiteId};

const FILE: &str = "results.json";
/// Longest file that is read; one of 72 GPUs is far shorter.
const BYTES_MAX: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ResultsFile {
    /// The site whose permits number these results.
    site: String,
    gpus: Vec<ResultsGpu>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ResultsGpu {
    uuid: String,
    /// In wire encoding, oldest first.
    results: Vec<Vec<u8>>,
}

pub(super) fn path(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

/// The whole file.
pub(super) fn text<'a>(
    site: &SiteId,
    gpus: &[GpuInfo],
    results: impl Iterator<Item = (GpuIndex, &'a [BurnInResult])>,
) -> io::Result<Vec<u8>> {
    let raw = results.filter_map(|(index, results)| {
        let uuid = gpus.iter().find(|gpu| gpu.index == index)?.uuid.clone();
        Some(ResultsGpu { uuid, results: results.iter().map(Message::encode).collect() })
    });
    let raw = ResultsFile { site: site.to_string(), gpus: raw.collect() };
    Ok(serde_json::to_vec(&raw)?)
}

/// The stored results of the GPUs that are present. A damaged file is ignored; the site then
/// receives only new results.
pub(super) fn load(
    directory: &Path,
    site: &SiteId,
    gpus: &[GpuInfo],
) -> BTreeMap<GpuIndex, Vec<BurnInResult>> {
    match read(directory, site, gpus) {
        Ok(results) => results,
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
        Err(error) => {
            let path = path(directory);
            tracing::warn!(
                path = %path.display(), %error,
                "cannot read the saved burn-in results; the site will receive only new ones"
            );
            BTreeMap::new()
        }
    }
}

fn read(
    directory: &Path,
    site: &SiteId,
    gpus: &[GpuInfo],
) -> io::Result<BTreeMap<GpuIndex, Vec<BurnInResult>>> {
    let mut bytes = Vec::new();
    File::open(path(directory))?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(invalid_data(format!("the file is longer than {BYTES_MAX} bytes")));
    }
    let raw: ResultsFile = serde_json::from_slice(&bytes)?;
    let mut all = BTreeMap::new();
    if raw.site != site.as_str() {
        return Ok(all);
    }
    for stored in raw.gpus {
        let decoded = stored.results.iter().map(|bytes| BurnInResult::decode(bytes));
        let mut results: Vec<BurnInResult> = decoded
            .collect::<Result<_, _>>()
            .map_err(|error| invalid_data(format!("a result of {}: {error}", stored.uuid)))?;
        results.drain(..results.len().saturating_sub(RESULTS_MAX));
        let known = gpus.iter().find(|gpu| !gpu.uuid.is_empty() && gpu.uuid == stored.uuid);
        if let Some(gpu) = known {
            all.insert(gpu.index, results);
        }
    }
    Ok(all)
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use specs::gpu::{BurnInEnd, BurnInTier};
    use specs::id::Revision;
    use specs::unit::{Millis, Timestamp};

    use super::*;

    fn info(index: u16, uuid: &str) -> GpuInfo {
        let class = "b200".parse().unwrap();
        GpuInfo { index: GpuIndex(index), class, uuid: uuid.into(), memory_mib: 0 }
    }

    fn result(number: u64) -> BurnInResult {
        BurnInResult {
            number: Revision(number),
            tier: BurnInTier::T2,
            end: BurnInEnd::Passed,
            why: String::new(),
            ended_at: Timestamp(7),
            took: Millis(5),
            numbers: [("memoryBytesPerSecond".to_owned(), number * 10)].into(),
            make: None,
            capped: false,
            digests: None,
        }
    }

    #[test]
    fn stored_results_follow_the_device_within_one_site() {
        let folder = tempfile::tempdir().unwrap();
        let [berlin, giga]: [SiteId; 2] = ["berlin", "giga"].map(|it| it.parse().unwrap());
        let before = [info(0, "GPU-a"), info(1, "GPU-b")];
        let results = [result(1), result(2)];
        let all = [(GpuIndex(0), &results[..1]), (GpuIndex(1), &results[..])];
        let written = text(&berlin, &before, all.into_iter()).unwrap();
        fs::write(path(folder.path()), written).unwrap();
        let after = [info(0, "GPU-b"), info(1, "GPU-c")];
        let found = load(folder.path(), &berlin, &after);
        assert_eq!(found, BTreeMap::from([(GpuIndex(0), results.to_vec())]));
        assert_eq!(load(folder.path(), &giga, &after), BTreeMap::new());
    }

    #[test]
    fn damaged_file_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let site: SiteId = "berlin".parse().unwrap();
        let gpus = [info(0, "GPU-a")];
        assert_eq!(load(folder.path(), &site, &gpus), BTreeMap::new(), "there is none");
        let all = [(GpuIndex(0), &[result(1)][..])];
        let written = text(&site, &gpus, all.into_iter()).unwrap();
        fs::write(path(folder.path()), written).unwrap();
        let whole = fs::read(path(folder.path())).unwrap();
        for cut in 0..whole.len() {
            fs::write(path(folder.path()), &whole[..cut]).unwrap();
            assert_eq!(load(folder.path(), &site, &gpus), BTreeMap::new(), "cut at {cut}");
        }
        let text = String::from_utf8(whole).unwrap();
        fs::write(path(folder.path()), text.replace("[[8,", "[[9,")).unwrap();
        assert_eq!(load(folder.path(), &site, &gpus), BTreeMap::new());
        fs::write(path(folder.path()), vec![b' '; (4 << 20) + 2]).unwrap();
        assert_eq!(load(folder.path(), &site, &gpus), BTreeMap::new());
    }
}

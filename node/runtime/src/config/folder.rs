//! The folders of a new cluster's members, as `holm init` writes them: [`Config::init`] creates
//! them, and [`Config::from_dir`] reads one.

use crate::cluster::topology::{FileError, MEMBER_PORT, Topology, with_port};
use crate::config::security::Security;
use crate::config::setup::{CONFIG, Setup, check_cluster};
use crate::config::{Config, Listen, Storage, secrets, text};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// A member's configuration file, as `holm init` and `holm join` write it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberFile {
    cluster: String,
    node: u64,
    topology: PathBuf,
    secrets: Option<PathBuf>,
    key: Option<PathBuf>,
    #[serde(default)]
    insecure: bool,
    data_dir: Option<PathBuf>,
    storage: Option<Memory>,
    listen: Option<String>,
    /// For `holm serve`.
    #[serde(rename = "http")]
    _http: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Memory {
    Memory,
}

impl Config {
    /// Creates the folder of a new cluster, as `holm init` does: `topology.toml`, and for each
    /// member a folder (`node1`, …) with its configuration, its private key and the cluster's
    /// secret. Only the owner can read them. To run a member on another machine, copy its folder
    /// and `topology.toml` there, side by side.
    ///
    /// # Errors
    /// If the name or the topology can't be used, the system refuses, or `folder` is not empty.
    pub fn init(
        folder: impl AsRef<Path>,
        cluster: &str,
        topology: Topology,
    ) -> Result<(), FileError> {
        let folder = folder.as_ref();
        check_cluster(cluster)?;
        topology.check()?;
        Setup::sealed(cluster, topology).create(folder).map_err(|error| {
            let mend = "name a folder that is not there yet";
            FileError::new("", format!("can't be made: {error}"), mend).in_file(folder)
        })
    }

    /// Reads a member's folder that [`init`](Self::init), `holm init` or `holm join` wrote, such as
    /// `cluster/node1`. The member keeps its log there too, in `data`. Everything that these don't
    /// write has its default; change it in your program.
    ///
    /// # Errors
    /// The first file that can't be used, and the key in it.
    pub fn from_dir(folder: impl AsRef<Path>) -> Result<Self, FileError> {
        let folder = folder.as_ref();
        let path = folder.join(CONFIG);
        let text = text::read(&path)?;
        let file = MemberFile::parse(&text).map_err(|error| error.in_file(&path))?;
        let topology_at = folder.join(&file.topology);
        let topology = Topology::parse(&text::read(&topology_at)?);
        let topology = topology.map_err(|error| error.in_file(&topology_at))?;
        file.config(folder, topology).map_err(|error| error.in_file(&path))
    }
}

impl MemberFile {
    fn parse(text: &str) -> Result<Self, FileError> {
        toml::from_str(text).map_err(|error| {
            let mut error = FileError::toml(text, &error);
            if error.problem.starts_with("unknown field") {
                error.mend = "remove it, and set the field of `Config` in your program".into();
            }
            error
        })
    }

    fn config(self, folder: &Path, topology: Topology) -> Result<Config, FileError> {
        let security = self.security(folder)?;
        let storage = match (self.data_dir, self.storage) {
            (Some(data), None) => Storage::Disk(folder.join(data)),
            (None, Some(Memory::Memory)) => Storage::Memory,
            (Some(_), Some(_)) => return Err(contradicts("data_dir", "storage")),
            (None, None) => return Err(missing("data_dir")),
        };
        let listen = self.listen.map(|address| with_port(&address, MEMBER_PORT)).transpose();
        let listen = listen.map_err(|problem| FileError::new("listen", problem, ""))?;
        let config = Config::new(self.cluster, self.node, topology, security);
        Ok(Config { storage, listen: listen.map(Listen::Address), ..config })
    }

    fn security(&self, folder: &Path) -> Result<Security, FileError> {
        match (&self.secrets, &self.key) {
            (None, None) if self.insecure => Ok(Security::Insecure),
            _ if self.insecure => Err(contradicts("insecure", "secrets and key")),
            (Some(secrets), Some(key)) => {
                secrets::security(&folder.join(secrets), &folder.join(key))
            }
            (None, _) => Err(missing("secrets")),
            (_, None) => Err(missing("key")),
        }
    }
}

fn missing(key: &str) -> FileError {
    FileError::new(key, "is missing", "use a folder that `Config::init` or `holm init` wrote")
}

fn contradicts(key: &str, other: &str) -> FileError {
    FileError::new(key, format!("contradicts {other}"), "remove one of the two")
}

//! Copies of `/etc/passwd` and `/etc/group` with a line for a user from the pool. Programs such as
//! `whoami`, `ssh` and PyTorch look up their user.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::mount_calls::bind;
use super::user::JobUser;

pub(super) const PASSWD: &str = "/etc/passwd";
pub(super) const GROUP: &str = "/etc/group";

/// A database that the node lacks has no copy.
pub(super) struct UserDatabases {
    passwd: Option<DatabaseCopy>,
    group: Option<DatabaseCopy>,
}

struct DatabaseCopy {
    file: File,
    original: Vec<u8>,
}

impl UserDatabases {
    /// The calling thread needs its own mount namespace with a private `/run`.
    pub(super) fn mount() -> io::Result<Self> {
        Ok(Self {
            passwd: DatabaseCopy::mount("/run/passwd", PASSWD)?,
            group: DatabaseCopy::mount("/run/group", GROUP)?,
        })
    }

    pub(super) fn add(&self, user: &JobUser, home: &Path) -> io::Result<()> {
        let name = &user.name;
        let id = user.uid.as_raw();
        if let Some(passwd) = &self.passwd {
            let home = home.display();
            let shell = user.shell.display();
            passwd.prepend(&format!("{name}:x:{id}:{id}:{name}:{home}:{shell}\n"))?;
        }
        if let Some(group) = &self.group {
            group.prepend(&format!("{name}:x:{id}:\n"))?;
        }
        Ok(())
    }
}

impl DatabaseCopy {
    fn mount(copy: &str, database: &str) -> io::Result<Option<Self>> {
        let Ok(original) = fs::read(database) else { return Ok(None) };
        let file = File::create(copy)?;
        file.write_all_at(&original, 0)?;
        bind(Path::new(copy), Path::new(database))?;
        Ok(Some(Self { file, original }))
    }

    fn prepend(&self, line: &str) -> io::Result<()> {
        self.file.write_all_at(&[line.as_bytes(), &self.original].concat(), 0)
    }
}

//! The configuration file: reads it, and rejects one that other users can read. Its contents are
//! checked by `muster_config`.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::{
    FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest;
use muster_config::{ConfigDocument, ConfigError, MAX_BYTES, NodeConfig};
use muster_os::hardware::machine_ids;
use muster_pki::token::{Token, TokenError};
use muster_types::NodeName;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::name::NameSources;
use crate::machine::last_start::LastStart;
use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;
use crate::startup::args::STDIN;

/// Time limit for a program that passes the configuration through a FIFO.
const FIFO_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration file of this node.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    text: String,
}

/// The configuration of a node, as far as the document alone decides.
#[derive(Debug)]
pub(super) struct Configured {
    pub(super) config: NodeConfig,
    /// The token, or the problems that make it unusable. A member does not need it.
    pub(super) token: Result<Token, ConfigError>,
    /// The part of the document that decides the role.
    pub(super) role_origin: String,
}

impl ConfigFile {
    pub(crate) fn read(path: &Path) -> Result<Self, FatalError> {
        Ok(Self { path: path.to_owned(), text: read(path)? })
    }

    /// Reads a file of any owner and mode, or standard input, for a private copy.
    pub(crate) fn read_source(path: &Path) -> Result<Self, FatalError> {
        let is_stdin = path == Path::new(STDIN);
        let name = if is_stdin { Path::new("(standard input)") } else { path };
        let text = if is_stdin {
            read_text(io::stdin())
        } else {
            fs::File::open(path).and_then(read_text)
        };
        let text =
            text.map_err(|source| FatalError::ReadConfig { path: name.to_owned(), source })?;
        Ok(Self { path: name.to_owned(), text })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the name that the document gives to this node.
    pub(super) fn hostname(&self) -> Result<Option<NodeName>, FatalError> {
        // Parsed as strictly as it must be for every node.
        match ConfigDocument::parse_without_token(&self.text) {
            Ok(document) => Ok(document.on_machine(&machine_ids()).hostname()),
            Err(error) => Err(self.invalid(self.strict().err().unwrap_or(error))),
        }
    }

    /// Returns the state directory that the document gives to a node of this name. The name may not
    /// be known yet: then the document's, without the patches for other names.
    pub(super) fn state_dir(&self, sources: &NameSources) -> Result<PathBuf, FatalError> {
        let name = match sources.provisional() {
            Some(name) => name,
            None => "localhost".parse().expect("a node name"),
        };
        let state_dir = self.effective(&name, None)?.config.state_dir;
        Ok(self.state_dir_of_former_name(sources).unwrap_or(state_dir))
    }

    /// A member keeps its name when the host name changes, and so the directory that a patch gives to that name.
    fn state_dir_of_former_name(&self, sources: &NameSources) -> Option<PathBuf> {
        if sources.given.is_some() || self.path != Path::new(DEFAULT_CONFIG) {
            return None;
        }
        let LastStart { name, state_dir, .. } = LastStart::load()?;
        let is_unchanged = self.effective(&name, None).ok()?.config.state_dir == state_dir;
        (is_unchanged && StateDir::membership_in(&state_dir).exists()).then_some(state_dir)
    }

    /// Returns the configuration of the node with that name. `role` is that of a member.
    pub(super) fn effective(
        &self,
        name: &NodeName,
        role: Option<muster_types::Role>,
    ) -> Result<Configured, FatalError> {
        let read = |document: ConfigDocument| {
            let document = document.for_member(role);
            Ok((document.effective(name)?, document.role_origin(name)))
        };
        let strict = self.strict().and_then(read);
        let problems = match strict {
            Ok((config, role_origin)) => {
                let token = parse_token(config.token.expose()).map_err(|error| {
                    // The document was checked with the same parser.
                    FatalError::Machine(format!("machine.token: {error}"))
                })?;
                return Ok(Configured { config, token: Ok(token), role_origin });
            }
            Err(problems) => problems,
        };
        let without = ConfigDocument::parse_without_token(&self.text)
            .map(|document| document.on_machine(&machine_ids()))
            .and_then(read)
            .ok()
            .filter(|_| problems.concerns_only_tokens());
        match without {
            Some((config, role_origin)) => {
                Ok(Configured { config, token: Err(problems), role_origin })
            }
            None => Err(self.invalid(problems)),
        }
    }

    /// The error for a node that cannot start with this file.
    pub(super) fn invalid(&self, source: ConfigError) -> FatalError {
        FatalError::Config { path: self.path.clone(), source }
    }

    /// Returns true if a machine that is no member can start with it.
    pub(crate) fn has_token(&self) -> bool {
        self.strict().is_ok()
    }

    /// Returns true if a worker has deleted secrets from it.
    pub(super) fn is_scrubbed(&self) -> bool {
        muster_config::is_scrubbed(&self.text)
    }

    /// The error for a machine that is no member any more, and has deleted its token.
    pub(super) fn cannot_join(&self) -> FatalError {
        FatalError::Machine(format!(
            "this machine is no member, and {} has no usable machine.token: a worker deletes the founding token \
             after its join\ntry: `musterctl token create --role worker --node-config FILE`, then here \
             `musterd install --config FILE`",
            self.path.display()
        ))
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        let digest = digest::digest(&digest::SHA256, self.text.as_bytes());
        digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Describes problems in this file, a line for each.
    pub(super) fn describe(&self, problems: &ConfigError) -> String {
        problems.in_file(&self.path.display().to_string())
    }

    fn strict(&self) -> Result<ConfigDocument, ConfigError> {
        ConfigDocument::parse(&self.text, &|token| {
            parse_token(token).map(drop).map_err(|error| error.to_string())
        })
        .map(|document| document.on_machine(&machine_ids()))
    }
}

/// Parses a token. A YAML block ends with a line end, and a copied text may have one too.
fn parse_token(text: &str) -> Result<Token, TokenError> {
    text.trim().parse()
}

/// Returns the text of the configuration file.
fn read(path: &Path) -> Result<String, FatalError> {
    let read = |source| FatalError::ReadConfig { path: path.to_owned(), source };
    // Opening a FIFO without a writer would block.
    let mut options = fs::OpenOptions::new();
    let nonblocking = i32::try_from(rustix::fs::OFlags::NONBLOCK.bits()).unwrap_or_default();
    let file = options.read(true).custom_flags(nonblocking).open(path).map_err(read)?;
    // Of the open file: another one may take its path meanwhile.
    let meta = file.metadata().map_err(read)?;
    if meta.is_dir() {
        return Err(read(io::Error::other("it is a directory; give the file with --config")));
    }
    let mode = meta.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(FatalError::Machine(format!(
            "the configuration {} has mode {mode:04o}, so other users can read the token in it; if \
             none has, run `chmod 0600` on it",
            path.display()
        )));
    }
    let me = rustix::process::geteuid().as_raw();
    if ![0, me].contains(&meta.uid()) {
        return Err(FatalError::Machine(format!(
            "the configuration {} belongs to user {}, who can read the token in it and change it; \
             run `chown {me}` on it",
            path.display(),
            meta.uid()
        )));
    }
    if meta.file_type().is_fifo() {
        wait_for_writer(&file).map_err(read)?;
    }
    rustix::io::ioctl_fionbio(&file, false).map_err(|error| read(error.into()))?;
    read_text(file).map_err(read)
}

fn read_text(source: impl io::Read) -> io::Result<String> {
    let limit = u64::try_from(MAX_BYTES).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    source.take(limit).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(format!(
            "it is too long: at most {MAX_BYTES} bytes are allowed"
        )));
    }
    Ok(muster_config::decode_text(&bytes)?)
}

/// Waits for the first bytes of a FIFO.
fn wait_for_writer(file: &fs::File) -> io::Result<()> {
    let timeout = Timespec::try_from(FIFO_TIMEOUT).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&timeout))? {
        0 => Err(io::Error::other(format!("nothing was written to this FIFO in {FIFO_TIMEOUT:?}"))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(path: &Path) -> String {
        muster_types::error::chain(&read(path).unwrap_err())
    }

    #[test]
    fn a_file_that_is_none_is_named() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("directory");
        fs::create_dir(&directory).unwrap();
        assert!(refusal(&directory).contains("it is a directory"), "{}", refusal(&directory));
        let path = root.path().join("node.yaml");
        let text = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            refusal(&path)
        };
        assert!(text(b"a: b\n# caf\xE9\n").contains("line 2 is not UTF-8"));
        assert!(text(&vec![b'#'; MAX_BYTES + 1]).contains("too long"));
        fs::write(&path, [0xFF, 0xFE, b'a', 0]).unwrap();
        assert_eq!(read(&path).unwrap(), "a");
    }

    #[test]
    fn a_line_end_is_no_part_of_a_token() {
        let token = Token::generate();
        let text = token.expose().to_string();
        for written in [format!("{text}\n"), format!(" {text}\r\n"), format!("{text}\u{a0}")] {
            assert_eq!(parse_token(&written).unwrap().id(), token.id());
        }
        parse_token(&format!("{text}x")).unwrap_err();
    }

    /// The start hung, `--check` too.
    #[test]
    fn a_fifo_without_a_writer_is_refused_after_a_while() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("fifo");
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, mode).unwrap();
        assert!(refusal(&path).contains("nothing was written to this FIFO"));
        let writer = std::thread::spawn({
            let path = path.clone();
            move || fs::write(path, "text").unwrap()
        });
        assert_eq!(read(&path).unwrap(), "text");
        writer.join().unwrap();
    }
}

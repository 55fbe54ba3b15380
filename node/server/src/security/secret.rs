//! A cluster's secret: 32 random bytes, the same on every node, stored as a line of a file in the data directory.
//!
//! It grants full access. Next: `authority`, which is derived from it.

use crate::platform::ownership::chown_to_directory_owner;
use ring::hkdf::{HKDF_SHA256, Salt};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;
use zeroize::Zeroizing;

/// The name of the secret's file in the data directory.
const FILE: &str = "secret";
/// While this file exists, unauthenticated callers are admitted too.
const ALLOW_UNAUTHENTICATED_FILE: &str = "plain";
/// What every secret begins with.
const PREFIX: &str = "phs1_";
/// Starts a comment in the file.
const COMMENT_PREFIX: char = '#';
/// The length of the checksum that detects a wrongly copied secret.
const CHECKSUM_BYTES: usize = 4;

/// A cluster's secret.
#[derive(Clone)]
pub struct Secret(Zeroizing<[u8; 32]>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Why a secret cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The text is not a valid secret.
    #[error(
        "invalid or incomplete cluster secret: expected a line of 77 characters that begins with {PREFIX}, as `init \
         --secure` prints it"
    )]
    Form,
    /// A file holds a malformed secret.
    #[error("{file}: {error}")]
    In {
        /// The path of the file.
        file: String,
        /// The parse error.
        error: Box<SecretError>,
    },
    /// A file cannot be read or written.
    #[error("cannot use {file}: {error}")]
    Io {
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Users other than the file's owner can access it.
    #[error(
        "{file} can be read by other users of this machine, and grants full access; run chmod 600 {file}"
    )]
    Exposed {
        /// The path of the file.
        file: String,
    },
    /// The directory already has a different secret.
    #[error("the given secret differs from the one in {file}; omit it to use the stored secret")]
    Other {
        /// The path of the file.
        file: String,
    },
    /// Keys or certificates cannot be generated.
    #[error("cannot generate a key: {reason}")]
    Unusable {
        /// The library's error message.
        reason: String,
    },
}

impl From<[u8; 32]> for Secret {
    fn from(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl FromStr for Secret {
    type Err = SecretError;
    fn from_str(text: &str) -> Result<Self, SecretError> {
        let digits = text.trim().strip_prefix(PREFIX).ok_or(SecretError::Form)?;
        let mut bytes = Zeroizing::new([0; 32 + CHECKSUM_BYTES]);
        hex::decode_to_slice(digits, &mut *bytes).map_err(|_| SecretError::Form)?;
        let (secret, check) = bytes.split_first_chunk::<32>().expect("the buffer exceeds 32 bytes");
        let secret = Self(Zeroizing::new(*secret));
        if check == secret.checksum() { Ok(secret) } else { Err(SecretError::Form) }
    }
}

impl Secret {
    /// Generates a random secret.
    ///
    /// # Errors
    /// The system has no entropy.
    pub fn mint() -> Result<Self, SecretError> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *bytes)
            .map_err(|error| SecretError::Unusable { reason: error.to_string() })?;
        Ok(Self(bytes))
    }

    /// The active secret of a data directory; `None` if its cluster is unsecured.
    ///
    /// # Errors
    /// It cannot be read, or others can read it too.
    pub fn of(data: &Path) -> Result<Option<Self>, SecretError> {
        Ok(Self::all_of(data)?.into_iter().next())
    }

    /// All secrets of a data directory: the active one first, then any that are also trusted during a rotation.
    ///
    /// # Errors
    /// They cannot be read, or others can read them too.
    pub fn all_of(data: &Path) -> Result<Vec<Self>, SecretError> {
        let path = data.join(FILE);
        let file = || path.display().to_string();
        let failed = |error| SecretError::Io { file: file(), error };
        let text = match fs::read(&path) {
            Ok(text) => Zeroizing::new(text),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed(error)),
        };
        if is_accessible_to_other_users(&path).map_err(failed)? {
            return Err(SecretError::Exposed { file: file() });
        }
        let secrets = Self::all_in(&text);
        secrets.map_err(|error| SecretError::In { file: file(), error: Box::new(error) })
    }

    /// Parses one secret per line; returns at least one.
    ///
    /// # Errors
    /// A line is malformed, or there is no secret.
    pub fn all_in(text: &[u8]) -> Result<Vec<Self>, SecretError> {
        let text = client::filter::without_byte_order_mark(text);
        let text = std::str::from_utf8(text).map_err(|_| SecretError::Form)?;
        let lines =
            text.lines().map(|line| line.split(COMMENT_PREFIX).next().unwrap_or(line).trim());
        let secrets = lines
            .filter(|line| !line.is_empty())
            .map(str::parse)
            .collect::<Result<Vec<Self>, _>>()?;
        if secrets.is_empty() { Err(SecretError::Form) } else { Ok(secrets) }
    }

    /// Replaces all secrets of a data directory. The first is active; the others get `note` as a comment.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep_all(secrets: &[Self], note: &str, data: &Path) -> Result<(), SecretError> {
        let mut text = Zeroizing::new(String::new());
        for (at, secret) in secrets.iter().enumerate() {
            text.push_str(&secret.line());
            if at > 0 {
                text.push_str(&format!(" {COMMENT_PREFIX} {note}"));
            }
            text.push('\n');
        }
        write_private(data, FILE, &text)
    }

    /// Whether the directory's secret file contains this comment.
    #[must_use]
    pub fn has_note(note: &str, data: &Path) -> bool {
        let text = fs::read_to_string(data.join(FILE)).map(Zeroizing::new);
        text.is_ok_and(|text| text.contains(&format!("{COMMENT_PREFIX} {note}")))
    }

    /// Whether two secrets are equal.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// Stores this secret in a data directory, which secures the node from its next start on.
    ///
    /// # Errors
    /// The directory has a different secret, or the file cannot be written.
    pub fn keep(&self, data: &Path) -> Result<(), SecretError> {
        let kept = Self::all_of(data)?;
        if kept.iter().any(|kept| kept.is(self)) {
            return Ok(());
        }
        if !kept.is_empty() {
            return Err(SecretError::Other { file: data.join(FILE).display().to_string() });
        }
        Self::keep_all(std::slice::from_ref(self), "", data)
    }

    /// Whether this directory's node also admits unauthenticated callers.
    #[must_use]
    pub fn is_gradual(data: &Path) -> bool {
        data.join(ALLOW_UNAUTHENTICATED_FILE).exists()
    }

    /// Sets whether this directory's node also admits unauthenticated callers, from its next start on.
    ///
    /// # Errors
    /// The marker file cannot be written or deleted.
    pub fn set_gradual(data: &Path, is_gradual: bool) -> Result<(), SecretError> {
        if is_gradual {
            return write_private(
                data,
                ALLOW_UNAUTHENTICATED_FILE,
                "Whoever shows nothing is let in as well.\n",
            );
        }
        match fs::remove_file(data.join(ALLOW_UNAUTHENTICATED_FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(SecretError::Io {
                file: data.join(ALLOW_UNAUTHENTICATED_FILE).display().to_string(),
                error,
            }),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The secret as text, with prefix and checksum.
    #[must_use]
    pub fn line(&self) -> Zeroizing<String> {
        let bytes = Zeroizing::new([&self.0[..], &self.checksum()].concat());
        let digits = Zeroizing::new(hex::encode(&*bytes));
        Zeroizing::new(format!("{PREFIX}{}", *digits))
    }

    fn checksum(&self) -> [u8; CHECKSUM_BYTES] {
        let [check @ .., _, _, _, _] = xxh3_64(&*self.0).to_le_bytes();
        check
    }

    /// Derives 32 bytes with HKDF; they do not reveal the secret.
    pub(super) fn derive(&self, label: &str) -> Zeroizing<[u8; 32]> {
        let mut derived = Zeroizing::new([0; 32]);
        let key = Salt::new(HKDF_SHA256, b"posthaste").extract(&*self.0);
        let filled = key
            .expand(&[label.as_bytes()], HKDF_SHA256)
            .and_then(|material| material.fill(&mut *derived));
        filled.expect("32 bytes are not too many");
        derived
    }
}

/// Whether users other than its owner have access to a file. Group access does not count if the whole directory is
/// shared with that group: Kubernetes assigns a volume to the pod's `fsGroup` at every mount.
fn is_accessible_to_other_users(file: &Path) -> io::Result<bool> {
    const SETGID_OR_GROUP_WRITES: u32 = 0o2020;
    // The file may be a symlink into a mounted Kubernetes Secret.
    let file = file.canonicalize()?;
    let (its, directory) = (file.metadata()?, file.parent().unwrap_or(&file).metadata()?);
    let is_shared = directory.gid() == its.gid() && directory.mode() & SETGID_OR_GROUP_WRITES != 0;
    Ok(its.mode() & if is_shared { 0o007 } else { 0o077 } != 0)
}

/// Atomically writes a file that only its owner can read.
pub(super) fn write_private(data: &Path, name: &str, text: &str) -> Result<(), SecretError> {
    let failed = |error| SecretError::Io { file: data.join(name).display().to_string(), error };
    // The temporary file is created with mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(data).map_err(failed)?;
    chown_to_directory_owner(file.path());
    file.write_all(text.as_bytes()).map_err(failed)?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist(data.join(name)).map_err(|error| failed(error.error))?;
    File::open(data).and_then(|directory| directory.sync_all()).map_err(failed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_secret_round_trips_as_text_and_other_text_is_rejected() {
        let secret = Secret::mint().unwrap();
        let line = secret.line().to_string();
        assert_eq!(line.len(), 77);
        assert_eq!(format!("  {line}\r\n").parse::<Secret>().unwrap().0, secret.0);
        let other = if line.ends_with('0') { "1" } else { "0" };
        for wrong in ["", "phs1_", &line[..76], &line[5..], &[&line[..76], other].concat()] {
            assert!(matches!(wrong.parse::<Secret>(), Err(SecretError::Form)), "{wrong}");
        }
        assert!(!format!("{secret:?}").contains(&line[5..]));
    }

    #[test]
    fn a_file_has_as_many_secrets_as_lines_however_it_was_saved() {
        let data = tempfile::tempdir().unwrap();
        let secrets = [Secret::mint().unwrap(), Secret::mint().unwrap()];
        Secret::keep_all(&secrets, "new", data.path()).unwrap();
        assert!(Secret::has_note("new", data.path()) && !Secret::has_note("old", data.path()));
        assert_eq!(Secret::all_of(data.path()).unwrap().len(), 2);
        let [first, second] = secrets.each_ref().map(|secret| secret.line().to_string());
        for text in [
            format!("{first}\n{second}\n"),
            format!("\u{feff}{first}\r\n{second}"),
            format!("\n  {first}  \n# the next one\n{second}# phs1_\n\n"),
        ] {
            fs::write(data.path().join(FILE), text).unwrap();
            let read = Secret::all_of(data.path()).unwrap();
            assert!(read.len() == 2 && read[0].is(&secrets[0]) && read[1].is(&secrets[1]));
            secrets[1].keep(data.path()).unwrap();
        }
        for text in ["", "\n\n", &format!("{first}\nphs1_12\n")] {
            fs::write(data.path().join(FILE), text).unwrap();
            assert!(matches!(Secret::all_of(data.path()), Err(SecretError::In { .. })), "{text}");
        }
    }

    #[test]
    fn a_secret_may_be_open_to_the_group_that_kubernetes_gives_its_volume_to() {
        let [data, mounted] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let chmod = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
        let (file, linked) = (data.path().join(FILE), mounted.path().join(FILE));
        Secret::mint().unwrap().keep(data.path()).unwrap();
        chmod(data.path(), 0o2775).and(chmod(&file, 0o660)).unwrap();
        Secret::of(data.path()).unwrap();
        fs::rename(&file, &linked).and(std::os::unix::fs::symlink(&linked, &file)).unwrap();
        chmod(mounted.path(), 0o2755).and(chmod(&linked, 0o440)).unwrap();
        Secret::of(data.path()).unwrap();
        chmod(&linked, 0o444).unwrap();
        assert!(matches!(Secret::of(data.path()), Err(SecretError::Exposed { .. })));
    }

    #[test]
    fn a_secret_that_others_can_read_is_refused_and_another_one_not_written_over_it() {
        let data = tempfile::tempdir().unwrap();
        assert!(Secret::of(data.path()).unwrap().is_none());
        let secret = Secret::mint().unwrap();
        secret.keep(data.path()).unwrap();
        secret.keep(data.path()).unwrap();
        assert_eq!(Secret::of(data.path()).unwrap().unwrap().0, secret.0);
        let other = Secret::mint().unwrap().keep(data.path());
        assert!(matches!(other, Err(SecretError::Other { .. })));
        let file = data.path().join(FILE);
        fs::set_permissions(data.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        let exposed = Secret::of(data.path()).unwrap_err().to_string();
        assert!(exposed.ends_with(&format!("chmod 600 {}", file.display())), "{exposed}");
    }
}

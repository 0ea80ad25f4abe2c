//! Master keys, and the derivation of key ids and file keys with HKDF-SHA256.

use std::collections::BTreeSet;
use std::fmt;
use std::io::Read as _;
use std::path::Path;

use aws_lc_rs::cipher::AES_256;
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

use super::keystream::Keystream;

/// The size of a master key, and of its file.
pub const KEY_BYTES: usize = 32;

/// Stands for "no key", both in a list of key files and in reports.
pub const PLAINTEXT: &str = "plaintext";

/// The maximum length of a list of key files.
const KEY_FILES_MAX: usize = 16;

/// A random key has fewer distinct bytes with a probability below 2^-40.
const DISTINCT_BYTES_MIN: usize = 16;

const HKDF_LENGTH: &str = "HKDF can derive 32 bytes";

/// Reads a key file. The error is a message for the user.
pub fn read_key_file(file: &Path) -> Result<[u8; KEY_BYTES], String> {
    let shown = file.display();
    let mut content = Vec::new();
    std::fs::File::open(file)
        .and_then(|file| file.take(KEY_BYTES as u64 + 1).read_to_end(&mut content))
        .map_err(|error| format!("the key file {shown} cannot be read: {error}"))?;

    content.try_into().map_err(|content: Vec<u8>| {
        let actual = if content.len() > KEY_BYTES {
            "is longer (it must not be Base64 or hexadecimal, or end with an added newline)".into()
        } else {
            format!("has {}", content.len())
        };
        format!("the key file {shown} must be exactly {KEY_BYTES} bytes long, but {actual}")
    })
}

/// Describes the key in `file` if it is evidently not random. An unreadable file is reported by
/// [`read_key_file`] instead.
pub fn key_file_weakness(file: &Path) -> Option<String> {
    // A pipe can be read only once.
    let key = file.is_file().then(|| read_key_file(file))?.ok()?;
    let distinct: BTreeSet<u8> = key.into();

    let defect = if distinct.len() < DISTINCT_BYTES_MIN {
        "repeats a few byte values"
    } else if key.is_ascii() {
        "is text"
    } else {
        return None;
    };
    Some(format!("the key in {} {defect}, but should be 32 random bytes", file.display()))
}

/// Returns bytes from the cryptographic random number generator.
pub(super) fn random_bytes() -> [u8; 32] {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts if it has no entropy");
    bytes
}

/// A public identifier, which is derived from a master key and reveals nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub(super) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

#[derive(Clone)]
pub(super) struct MasterKey {
    pub(super) id: KeyId,
    file: String,
    secret: [u8; KEY_BYTES],
}

impl MasterKey {
    pub(super) fn new(secret: [u8; KEY_BYTES], file: &str) -> Self {
        let mut digest = [0; 32];
        let extracted = Salt::new(HKDF_SHA256, &[]).extract(&secret);
        let expanded = extracted.expand(&[b"kvstore key id"], HKDF_SHA256);
        expanded.and_then(|output| output.fill(&mut digest)).expect(HKDF_LENGTH);

        let id = KeyId(*digest.first_chunk().expect("a digest is longer than an id"));
        Self { id, file: file.to_owned(), secret }
    }

    /// Derives a file's keystream. The path is not an input, because files are renamed and linked.
    pub(super) fn keystream(&self, salt: &[u8]) -> Keystream {
        let extracted = Salt::new(HKDF_SHA256, salt).extract(&self.secret);
        let expanded = extracted.expand(&[b"kvstore data file"], &AES_256).expect(HKDF_LENGTH);
        Keystream::new(expanded.into())
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterKey({})", self.id)
    }
}

/// The keys that decrypt files. At most one of them is *active*, and encrypts new files.
#[derive(Debug, Clone, Default)]
pub struct Keyring {
    keys: Vec<MasterKey>,
    active: Option<KeyId>,
}

impl Keyring {
    /// Reads key files. The first key is active, unless the list starts with [`PLAINTEXT`].
    pub fn read(files: &[String]) -> Result<Self, String> {
        if files.len() > KEY_FILES_MAX {
            let count = files.len();
            return Err(format!(
                "{count} key files are listed; at most {KEY_FILES_MAX} are allowed"
            ));
        }

        let mut keyring = Self::default();
        for (position, file) in files.iter().enumerate() {
            match (position, file.as_str()) {
                (0, PLAINTEXT) => continue,
                (_, PLAINTEXT) => return Err(format!("{PLAINTEXT} must be first, or be omitted")),
                _ => {}
            }

            let key = MasterKey::new(read_key_file(Path::new(file))?, file);
            if let Some(earlier) = keyring.find(key.id) {
                return Err(format!("{} and {file} contain the same key", earlier.file));
            }

            if position == 0 {
                keyring.active = Some(key.id);
            }
            keyring.keys.push(key);
        }
        Ok(keyring)
    }

    /// Creates a keyring from keys in memory.
    pub fn of_secrets(active: Option<[u8; KEY_BYTES]>, others: &[[u8; KEY_BYTES]]) -> Self {
        let secrets = active.iter().chain(others);
        let keys: Vec<_> = secrets.map(|secret| MasterKey::new(*secret, "")).collect();
        Self { active: active.map(|_| keys[0].id), keys }
    }

    /// Creates a keyring with one random key, which is lost when the process exits.
    pub fn ephemeral() -> Self {
        Self::of_secrets(Some(random_bytes()), &[])
    }

    /// Returns the key of new files, or `None` if new files are plaintext.
    pub const fn active(&self) -> Option<KeyId> {
        self.active
    }

    /// True if the keyring can neither encrypt nor decrypt.
    pub const fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the id and the file of each key.
    pub fn files(&self) -> impl Iterator<Item = (KeyId, &str)> {
        self.keys.iter().map(|key| (key.id, key.file.as_str()))
    }

    /// Checks that the keyring has the key `id`, which the file at `path` needs.
    pub fn require(&self, id: KeyId, path: &Path) -> Result<(), String> {
        if self.find(id).is_some() {
            return Ok(());
        }

        let known: Vec<_> = self.files().map(|(id, file)| format!("{file} has key {id}")).collect();
        let known = if known.is_empty() { "no key was given".to_owned() } else { known.join(", ") };
        Err(format!("{} is encrypted with key {id}, but {known}", path.display()))
    }

    pub(super) fn find(&self, id: KeyId) -> Option<&MasterKey> {
        self.keys.iter().find(|key| key.id == id)
    }
}

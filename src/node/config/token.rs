//! Reads `--http-token`. No message repeats its value.

use super::measured;
use super::resolver::Resolver;
use hmac::{Hmac, KeyInit};
use sha2::{Digest, Sha256};
use std::path::Path;

/// A shorter token could be guessed.
const TOKEN_LEN: std::ops::RangeInclusive<usize> = 32..=512;

/// What an operator's token is compared with; the token itself is not kept.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenHash([u8; 32]);

/// The hash is a secret too, because it is the key of etcd session tokens.
impl std::fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TokenHash").finish_non_exhaustive()
    }
}

impl TokenHash {
    /// Of 32 to 512 characters without spaces.
    pub fn of(token: &str) -> Option<Self> {
        let fits = TOKEN_LEN.contains(&token.len()) && token.bytes().all(|c| c.is_ascii_graphic());
        fits.then(|| Self::digest(token))
    }

    fn digest(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }

    /// A MAC that only those who know the token can compute.
    pub(crate) fn mac(&self) -> Hmac<Sha256> {
        Hmac::new_from_slice(&self.0).expect("HMAC takes a key of any length")
    }

    /// Is it this one? The hashes are compared, so the time that it takes says nothing about the token.
    pub fn shown(&self, raw: Option<(&str, &str)>) -> bool {
        raw.is_some_and(|(scheme, token)| {
            scheme.eq_ignore_ascii_case("bearer") && Self::digest(token) == *self
        })
    }
}

impl Resolver<'_> {
    /// The hash of the token, and whether a token is configured at all, even one that is invalid or not known yet.
    pub(super) fn http_token(&mut self) -> (Option<TokenHash>, bool) {
        let faults = self.faults.len();
        let Some(value) = self.optional("http-token") else {
            let configured = self.faults.len() > faults || self.is_left_to_host("http-token");
            return (None, configured);
        };
        (self.token_hash(&value.text, &value.origin), true)
    }

    fn token_hash(&mut self, text: &str, origin: &str) -> Option<TokenHash> {
        let token = match text.strip_prefix("file:") {
            Some(_) if !self.has_files() => return None,
            Some(path) => {
                let read = measured::file(path, synod_input::secret);
                let problem = |why| format!("cannot read the token file: {why}");
                read.map_err(|why| self.reject(origin, &problem(why), "check the path after file:"))
                    .ok()?
                    .trim_start()
                    .to_owned()
            }
            None if is_path(synod_input::value(text)) => {
                let remedy = "write file:PATH to read the token from that file";
                self.reject(origin, "the value is a file path, not a token", remedy);
                return None;
            }
            None => text.to_owned(),
        };
        let token = token.trim_end();
        let hash = TokenHash::of(token);
        if hash.is_none() {
            let problem = "a token must have 32 to 512 printable ASCII characters and no spaces";
            let remedy = "create one with openssl rand -hex 32, and pass it or file:PATH";
            self.reject(origin, problem, remedy);
        } else if synod_input::value(token) != token {
            self.notices.push(format!(
                "{origin}: the quotes around the token are part of the secret, so clients must send them too."
            ));
        }
        hash
    }
}

/// One base64 token in 64 starts with a slash, so a slash alone does not make a path. Such a token has upper-case
/// letters, and does not name an entry of an existing directory.
fn is_path(text: &str) -> bool {
    let path = Path::new(text);
    let in_directory = |parent: &Path| parent != Path::new("/") && parent.is_dir();
    let has_upper_case = text.contains(|c: char| c.is_ascii_uppercase());
    let extension = path.extension().and_then(|it| it.to_str());
    let has_extension =
        extension.is_some_and(|it| ["txt", "token", "key", "secret", "env"].contains(&it));
    path.exists()
        || ["./", "../", "~/"].iter().any(|it| text.starts_with(it))
        || text.contains('/') && path.parent().is_some_and(in_directory)
        || text.starts_with('/') && !has_upper_case
        || text.contains('/') && has_extension
}

#[cfg(test)]
mod tests {
    use crate::config::TokenHash;
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    const TOKEN: &str = "0123456789ABCDEF0123456789abcdef";

    fn resolve(token: &str) -> Result<Config, Faults> {
        let args = raw(&[("http-token", token), ("http-host", "0.0.0.0")]);
        Config::resolve(&args, &none)
    }

    #[test]
    fn a_path_is_rejected_and_not_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let existing = dir.path().join(TOKEN).display().to_string();
        std::fs::write(&existing, TOKEN).unwrap();
        for path in [
            existing.clone(),
            format!("\"{existing}\""),
            format!("{existing}.misspelt"),
            format!("./{TOKEN}"),
            format!("~/{TOKEN}"),
            "/no/such/directory/synod-http-token.txt".to_owned(),
        ] {
            let Faults(faults) = resolve(&path).expect_err(&path);
            assert_eq!(faults.len(), 1, "{faults:?}");
            assert!(faults[0].remedy.contains("file:"), "{faults:?}");
            assert!(!faults[0].to_string().contains(&path));
        }
    }

    #[test]
    fn a_token_keeps_its_case_slashes_and_quotes() {
        let quoted = format!("\"{TOKEN}\"");
        for token in [
            TOKEN,
            "/q3Zk8+Lw/0uYh1RmN5bVt7XcA2sDfGjKp9eWo4iU6E=",
            &quoted,
        ] {
            let config = resolve(token).expect(token);
            assert_eq!(config.http_token, TokenHash::of(token));
            let warned = config.notices.iter().any(|it| it.contains("quotes"));
            assert_eq!(warned, token == quoted);
        }
    }

    #[test]
    fn a_token_file_may_be_saved_on_windows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}{TOKEN}\r\n");
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.clone().into_bytes(), utf16] {
            std::fs::write(file.path(), bytes).unwrap();
            let config = resolve(&format!("file:{}", file.path().display())).unwrap();
            assert_eq!(config.http_token, TokenHash::of(TOKEN));
        }
    }
}

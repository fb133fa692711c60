//! Users' passwords and session tokens.
//!
//! A session token holds the key that PBKDF2 derives from the password, and the cluster stores only the hash of that
//! key, like SCRAM's StoredKey (RFC 5802). So a login writes nothing, every node accepts the token, and the stored state
//! yields no token. The salt never leaves the cluster, so a token does not help to guess the password.

use crate::error::{Error, INTERNAL, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac, pbkdf2};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, PoisonError};
use synod_kv::{Auth, Identity, PasswordHash};
use synod_log::runtime;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// OWASP's figure for PBKDF2-HMAC-SHA512. Stored hashes depend on it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(210_000).expect("not zero");
/// A longer one might not fit in a login, whose size is limited.
const PASSWORD_BYTES_MAX: usize = 512;
/// After a wrong password the hasher rests this many times as long as it has worked.
const REST_FACTOR: u32 = 3;
const TOKEN_PREFIX: &str = "user.";

type Key = [u8; 32];

fn derive(password: &str, salt: &[u8]) -> Key {
    let mut key = Key::default();
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA512,
        ITERATIONS,
        salt,
        password.as_bytes(),
        &mut key,
    );
    key
}

fn verifier(key: &Key) -> [u8; 32] {
    digest::digest(&digest::SHA256, key)
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

fn token(name: &str, key: &Key) -> String {
    TOKEN_PREFIX.to_owned() + &URL_SAFE_NO_PAD.encode([key, name.as_bytes()].concat())
}

/// Who a token claims to be. Only the store can tell whether that is true.
pub(crate) fn claim(token: &str) -> Option<Identity> {
    let bytes = URL_SAFE_NO_PAD
        .decode(token.strip_prefix(TOKEN_PREFIX)?)
        .ok()?;
    let (key, name) = bytes.split_first_chunk()?;
    let name = str::from_utf8(name).ok()?.to_owned();
    Some(Identity::Session {
        name,
        verifier: verifier(key),
    })
}

/// A user's last successful login. Go's client logs in again for every stream, and `etcdctl` for every command.
struct Remembered {
    /// The password's HMAC under its salt.
    password: hmac::Tag,
    key: Key,
}

/// Hashes one password at a time, on a thread of its own.
#[derive(Default)]
pub(crate) struct Passwords {
    hasher: Arc<Mutex<()>>,
    /// Each user has one login in the hasher's queue at most, so guesses at one name cannot lock out another.
    users: std::sync::Mutex<BTreeMap<String, Arc<Mutex<Option<Remembered>>>>>,
}

impl Passwords {
    pub(crate) async fn hash(&self, password: String) -> Result<PasswordHash> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(Error::invalid(
                "synod: a password needs 1 to 512 bytes; add a user who has only a certificate with --no-password",
            ));
        }
        let mut hash = PasswordHash::default();
        SystemRandom::new()
            .fill(&mut hash.salt)
            .map_err(|_| INTERNAL)?;
        let turn = Arc::clone(&self.hasher).lock_owned().await;
        let hashing = runtime::spawn_blocking(move || {
            hash.verifier = verifier(&derive(&password, &hash.salt));
            drop(turn);
            hash
        });
        hashing.await.map_err(|_| INTERNAL)
    }

    /// A session token, if the password is right. The user must exist.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: String,
        stored: PasswordHash,
    ) -> Result<Option<String>> {
        let user = {
            let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(users.entry(name.to_owned()).or_default())
        };
        let mut last = user.lock_owned().await;
        let salt = hmac::Key::new(hmac::HMAC_SHA256, &stored.salt);
        // One miss forgets the last login. Otherwise the absence of a quick answer would let a client guess at any rate.
        last.take_if(|it| hmac::verify(&salt, password.as_bytes(), it.password.as_ref()).is_err());
        if let Some(last) = &*last {
            return Ok(Some(token(name, &last.key)));
        }
        let turn = Arc::clone(&self.hasher).lock_owned().await;
        // The thread owns the turn, so a client that leaves can neither start a second one nor skip the rest.
        let checking = runtime::spawn_blocking(move || {
            let started = Instant::now();
            let key = derive(&password, &stored.salt);
            if verifier(&key) != stored.verifier {
                runtime::spawn(async move {
                    tokio::time::sleep(REST_FACTOR * started.elapsed()).await;
                    drop(turn);
                });
                return None;
            }
            let password = hmac::sign(&salt, password.as_bytes());
            *last = Some(Remembered { password, key });
            Some(key)
        });
        Ok(checking
            .await
            .map_err(|_| INTERNAL)?
            .map(|key| token(name, &key)))
    }

    pub(crate) fn forget_deleted_users(&self, auth: &Auth) {
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        users.retain(|name, _| auth.password_of(name).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn only_a_repeated_login_gets_past_a_busy_hasher_and_one_guess_ends_that() {
        let passwords = Passwords::default();
        let stored = passwords.hash("right".to_owned()).await.unwrap();
        let log_in = |name, password: &str| passwords.log_in(name, password.to_owned(), stored);
        let token = log_in("zoë", "right").await.unwrap().unwrap();
        let (name, verifier) = ("zoë".to_owned(), stored.verifier);
        assert_eq!(claim(&token), Some(Identity::Session { name, verifier }));

        assert_eq!(log_in("other", "wrong").await, Ok(None));
        assert!(passwords.hasher.try_lock().is_err(), "it rests");
        assert_eq!(log_in("zoë", "right").now_or_never(), Some(Ok(Some(token))));
        assert_eq!(log_in("zoë", "wrong").now_or_never(), None);
        assert_eq!(log_in("zoë", "right").now_or_never(), None);
    }
}

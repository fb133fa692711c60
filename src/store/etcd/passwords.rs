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
use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use synod_kv::{Auth, Identity, PasswordHash};
use synod_log::runtime;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

/// OWASP's figure for PBKDF2-HMAC-SHA512. Stored hashes depend on it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(210_000).expect("not zero");
/// A longer one might not fit in a login, whose size is limited.
const PASSWORD_BYTES_MAX: usize = 512;
/// After this many different wrong passwords, a user's new ones count as guesses until its password changes.
const MISTAKES_FREE: usize = 3;
/// This many wrong passwords of a user are refused again without hashing.
const MISTAKES_KEPT: usize = 16;
/// After a wrong guess, the next waits this many times as long as the hashing took.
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

/// A password's HMAC under its salt. The salt is secret, so the time of a comparison shows nothing.
type Fingerprint = [u8; 32];

fn fingerprint(password: &str, salt: &[u8]) -> Fingerprint {
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, salt),
        password.as_bytes(),
    );
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The passwords that have been tried against one stored hash. Go's client logs in again for every stream, `etcdctl`
/// for every command, and a client with an old password repeats it for ever.
#[derive(Default)]
struct Tried {
    stored: PasswordHash,
    right: Option<(Fingerprint, Key)>,
    /// The oldest first.
    wrong: VecDeque<Fingerprint>,
}

pub(crate) struct NewPassword {
    pub hash: PasswordHash,
    print: Fingerprint,
    key: Key,
}

/// Hashes each password that it has not seen, on a thread of its own.
pub(crate) struct Passwords {
    /// One for each core.
    hashers: Arc<Semaphore>,
    /// Users who have had many wrong passwords take turns here, so guesses cannot delay the others.
    guessing: Arc<Mutex<()>>,
    /// Each user has one login in these queues at most.
    users: std::sync::Mutex<BTreeMap<String, Arc<Mutex<Tried>>>>,
}

impl Default for Passwords {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            hashers: Arc::new(Semaphore::new(cores)),
            guessing: Arc::default(),
            users: Default::default(),
        }
    }
}

/// Returns the key, and the time that hashing took.
async fn derive_in_turn(
    hashers: Arc<Semaphore>,
    password: String,
    salt: [u8; 32],
) -> Result<(Key, Duration)> {
    let turn = hashers.acquire_owned().await.map_err(|_| INTERNAL)?;
    let hashing = runtime::spawn_blocking(move || {
        let (_turn, started) = (turn, Instant::now());
        (derive(&password, &salt), started.elapsed())
    });
    hashing.await.map_err(|_| INTERNAL)
}

impl Passwords {
    pub(crate) async fn hash(&self, password: String) -> Result<NewPassword> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(Error::invalid(
                "synod: a password needs 1 to 512 bytes; add a user who has only a certificate with --no-password",
            ));
        }
        let mut hash = PasswordHash::default();
        SystemRandom::new()
            .fill(&mut hash.salt)
            .map_err(|_| INTERNAL)?;
        let print = fingerprint(&password, &hash.salt);
        let (key, _) = derive_in_turn(Arc::clone(&self.hashers), password, hash.salt).await?;
        hash.verifier = verifier(&key);
        Ok(NewPassword { hash, print, key })
    }

    /// Saves the first login from hashing a password that this node has just set.
    pub(crate) fn remember(&self, name: &str, new: &NewPassword) {
        if let Ok(mut tried) = self.user(name).try_lock_owned() {
            *tried = Tried {
                stored: new.hash,
                right: Some((new.print, new.key)),
                wrong: VecDeque::new(),
            };
        }
    }

    fn user(&self, name: &str) -> Arc<Mutex<Tried>> {
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(users.entry(name.to_owned()).or_default())
    }

    /// A session token, if the password is right. The user must exist.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: String,
        stored: PasswordHash,
    ) -> Result<Option<String>> {
        let mut tried = self.user(name).lock_owned().await;
        if tried.stored != stored {
            *tried = Tried {
                stored,
                ..Tried::default()
            };
        }
        let print = fingerprint(&password, &stored.salt);
        match tried.right {
            Some((right, key)) if right == print => return Ok(Some(token(name, &key))),
            _ if tried.wrong.contains(&print) => return Ok(None),
            _ => {}
        }
        let (hashers, guessing) = (Arc::clone(&self.hashers), Arc::clone(&self.guessing));
        // The task keeps the user's lock even if the client leaves. Otherwise the absence of a quick answer would let a
        // client guess at any rate.
        let checking = runtime::spawn(async move {
            let turn = match tried.wrong.len() < MISTAKES_FREE {
                true => None,
                false => Some(guessing.lock_owned().await),
            };
            let (key, took) = derive_in_turn(hashers, password, stored.salt).await?;
            if verifier(&key) == stored.verifier {
                tried.right = Some((print, key));
                return Ok::<_, Error>(Some(key));
            }
            if tried.wrong.len() == MISTAKES_KEPT {
                tried.wrong.pop_front();
            }
            tried.wrong.push_back(print);
            if let Some(turn) = turn {
                runtime::spawn(async move {
                    tokio::time::sleep(REST_FACTOR * took).await;
                    drop(turn);
                });
            }
            Ok(None)
        });
        let key = checking.await.map_err(|_| INTERNAL)??;
        Ok(key.map(|key| token(name, &key)))
    }

    pub(crate) fn forget_deleted_users(&self, auth: &Auth) {
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        users.retain(|name, _| auth.stored_password(name).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn repeated_passwords_need_no_hasher_and_a_new_guess_holds_up_only_its_user() {
        let passwords = Passwords::default();
        let new = passwords.hash("right".to_owned()).await.unwrap();
        let stored = new.hash;
        passwords.remember("zoë", &new);
        let log_in = |name, password: &str| passwords.log_in(name, password.to_owned(), stored);
        let token = log_in("zoë", "right")
            .now_or_never()
            .unwrap()
            .unwrap()
            .unwrap();
        let (name, verifier) = ("zoë".to_owned(), stored.verifier);
        assert_eq!(claim(&token), Some(Identity::Session { name, verifier }));
        assert_eq!(log_in("zoë", "old").await, Ok(None));
        assert_eq!(log_in("zoë", "old").now_or_never(), Some(Ok(None)));
        assert_eq!(log_in("zoë", "right").now_or_never(), Some(Ok(Some(token))));

        // From now on, this user's new passwords wait for the lock that the test holds.
        let zoe = passwords.user("zoë");
        zoe.lock().await.wrong.resize(MISTAKES_KEPT, [0; 32]);
        let turn = passwords.guessing.lock().await;
        assert_eq!(log_in("zoë", "guess").now_or_never(), None);
        assert!(log_in("other", "right").await.unwrap().is_some());
        assert_eq!(
            log_in("zoë", "right").now_or_never(),
            None,
            "an abandoned guess still counts"
        );
        drop(turn);
        assert!(log_in("zoë", "right").await.unwrap().is_some());
        assert!(passwords.guessing.try_lock().is_err(), "it rests");
        assert_eq!(zoe.lock().await.wrong.len(), MISTAKES_KEPT);

        let changed = PasswordHash::default();
        assert_eq!(
            passwords.log_in("zoë", "right".to_owned(), changed).await,
            Ok(None)
        );
    }
}

//! Opens an encrypted key file in the Web3 Secret Storage format, version 3.

use crate::write::Wallet;
use alloy::signers::local::PrivateKeySigner;
use serde_json::{Map, Value};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use zeroize::Zeroizing;

/// A keystore is about 500 bytes long.
const FILE_LEN_MAX: u64 = 1 << 20;

/// Why a keystore cannot be opened. A wrong password is no error.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Read(io::Error),
    /// The file is of another kind.
    #[error(
        "the file is not an encrypted keystore: {0}. Use a Web3 Secret Storage file from geth, cast or ethers"
    )]
    Format(String),
    /// The file has the right fields, but yields no key.
    #[error("cannot decrypt the keystore: {0}")]
    Decrypt(String),
}

/// An encrypted key. The file is read once, so it may be a pipe, and several passwords can be tried.
pub struct Keystore {
    json: String,
}

impl Keystore {
    /// Reads the file and checks that it looks like a keystore.
    pub fn read(file: &Path) -> Result<Self, KeystoreError> {
        let mut bytes = Zeroizing::new(Vec::new());
        File::open(file)
            .and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes))
            .map_err(KeystoreError::Read)?;
        if bytes.len() as u64 > FILE_LEN_MAX {
            return Err(not_a_keystore("it is too large"));
        }
        Self::parse(&bytes)
    }

    /// Errors never quote the file, which may hold a plain private key by mistake.
    fn parse(bytes: &[u8]) -> Result<Self, KeystoreError> {
        let text = Zeroizing::new(synod_input::text(bytes).map_err(not_a_keystore)?);
        let mut fields: Map<String, Value> =
            serde_json::from_str(&text).map_err(|_| not_a_keystore("it is not a JSON object"))?;
        // ethers writes `Crypto`
        let crypto = fields.remove("crypto").or_else(|| fields.remove("Crypto"));
        let crypto = crypto.ok_or_else(|| not_a_keystore("it has no `crypto` field"))?;
        // eth-keystore panics if the derived key or the IV is too short
        let key_len = crypto["kdfparams"]["dklen"].as_u64();
        let iv_digits = crypto["cipherparams"]["iv"].as_str().map(str::len);
        if key_len < Some(32) || iv_digits < Some(32) {
            return Err(not_a_keystore("`dklen` or `iv` is missing or too short"));
        }
        fields.insert("crypto".to_owned(), crypto);
        let json = Value::Object(fields).to_string();
        Ok(Self { json })
    }

    /// Decrypts the key. Returns `None` if the password is wrong.
    pub fn unlock(&self, password: &str) -> Result<Option<Wallet>, KeystoreError> {
        let decrypted = with_path(&self.json, |path| {
            PrivateKeySigner::decrypt_keystore(path, password).map_err(|why| why.to_string())
        });
        match decrypted.map_err(KeystoreError::Read)? {
            Ok(signer) => {
                let secret = Zeroizing::new(signer.to_bytes().0);
                let wallet = Wallet::from_secret(&secret);
                wallet
                    .map(Some)
                    .map_err(|why| KeystoreError::Decrypt(why.to_string()))
            }
            // alloy does not export the error type of eth-keystore, so only the text tells the cases apart
            Err(why) if why == "Mac Mismatch" => Ok(None),
            Err(why) => Err(match why.strip_prefix("serde-json: ") {
                Some(cause) => not_a_keystore(cause),
                None => KeystoreError::Decrypt(why),
            }),
        }
    }
}

fn not_a_keystore(cause: impl ToString) -> KeystoreError {
    KeystoreError::Format(cause.to_string())
}

/// Makes `text` readable under a path, since alloy only decrypts files. A pipe leaves no copy on disk.
fn with_path<T>(text: &str, read: impl FnOnce(&str) -> T) -> io::Result<T> {
    let (reader, mut writer) = io::pipe()?;
    Ok(std::thread::scope(|scope| {
        // The write can only fail after `read` has given up, and `read` reports its own error.
        scope.spawn(move || writer.write_all(text.as_bytes()).is_ok());
        let result = read(&format!("/dev/fd/{}", reader.as_raw_fd()));
        drop(reader);
        result
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The private key 1, encrypted with the password "secret" and minimal scrypt cost.
    fn crypto() -> Value {
        json!({
            "cipher": "aes-128-ctr",
            "cipherparams": { "iv": "11".repeat(16) },
            "ciphertext": "ed1da951ae5271bf9d17d63d4de4efa37e8f428b680005d55adb9207030de8d2",
            "kdf": "scrypt",
            "kdfparams": { "salt": "22".repeat(32), "n": 2, "dklen": 32, "p": 1, "r": 8 },
            "mac": "3d8f38742e26b9bcad8547534a468d5f6294da37bdb5670c11590e932f9643c7",
        })
    }

    fn file(field: &str, crypto: &Value) -> String {
        let id = "00000000-0000-4000-8000-000000000000";
        // larger than a pipe's buffer
        let padding = "x".repeat(100_000);
        format!(
            "{:#}",
            json!({ field: crypto, "id": id, "version": 3, "x-note": padding })
        )
    }

    #[test]
    fn geth_and_ethers_spellings_open_in_every_encoding() {
        for field in ["crypto", "Crypto"] {
            let plain = file(field, &crypto());
            let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
            let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [plain.into_bytes(), windows.into_bytes(), utf16] {
                let keystore = Keystore::parse(&bytes).unwrap();
                let wallet = keystore.unlock("secret").unwrap().unwrap();
                let address = wallet.address().to_string();
                assert_eq!(address, "0x7e5f4552091a69125d5dfcb7b8c2659029395bdf");
                assert!(keystore.unlock("Secret").unwrap().is_none());
            }
        }
    }

    #[test]
    fn other_files_are_rejected_without_being_quoted() {
        let key = "ab".repeat(32);
        let (mut short_key, mut short_iv) = (crypto(), crypto());
        short_key["kdfparams"]["dklen"] = json!(16);
        short_iv["cipherparams"]["iv"] = json!("11");
        for text in [
            key.clone(),
            json!(key).to_string(),
            json!({ "privateKey": key }).to_string(),
            file("crypto", &short_key),
            file("crypto", &short_iv),
        ] {
            let why = Keystore::parse(text.as_bytes())
                .map(drop)
                .unwrap_err()
                .to_string();
            assert!(why.contains("not an encrypted keystore"), "{why}");
            assert!(!why.contains(&key), "{why}");
        }
    }
}

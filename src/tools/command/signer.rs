//! Opens the signing key: a keystore, or `SYNOD_KEY` on the development chain. Key and password are never printed.

use crate::owner::{path, read};
use anyhow::{Context, bail, ensure};
use std::io::{IsTerminal, Write, stderr, stdin};
use std::path::Path;
use synod_chain::Wallet;
use synod_chain::operator::Keystore;
use zeroize::Zeroizing;

/// The variable with an unencrypted private key.
const RAW: &str = "SYNOD_KEY";
const DEVELOPMENT_CHAIN: u64 = 31_337;
const PASSWORD_LEN_MAX: u64 = 4_096;

type Password = Zeroizing<String>;

/// `--keystore` and `--password-file` as they were typed.
#[derive(Clone, Copy)]
pub struct KeySource<'a> {
    pub keystore: Option<&'a str>,
    /// If it is empty, the password is read from the terminal.
    pub password_file: &'a str,
    /// The name of the command's switch for a cold wallet, if it has one.
    pub cold_flag: Option<&'static str>,
}

/// Opens the key. The caller checks whose it is.
pub fn open(source: KeySource<'_>, chain_id: u64) -> anyhow::Result<Wallet> {
    if let Some(keystore) = path("keystore", source.keystore.unwrap_or_default())? {
        return unlock(&keystore, source.password_file);
    }
    let Some(raw) = crate::variable(RAW).map(Zeroizing::new) else {
        let cold = source
            .cold_flag
            .map(|it| format!(". For a cold wallet, pass --{it}"));
        bail!(
            "no signing key. Pass --keystore FILE, or set {RAW} on the development chain (id {DEVELOPMENT_CHAIN}){}",
            cold.unwrap_or_default()
        );
    };
    ensure!(
        chain_id == DEVELOPMENT_CHAIN,
        "{RAW} is not allowed on chain id {chain_id}, because the environment is no place for a real key. It works \
         only on chain id {DEVELOPMENT_CHAIN}. Use --keystore FILE"
    );
    let digits = raw.trim();
    let digits = digits.strip_prefix("0x").unwrap_or(digits);
    let mut secret = Zeroizing::new([0; 32]);
    ensure!(
        hex::decode_to_slice(digits, secret.as_mut_slice()).is_ok(),
        "{RAW} is not a private key. Set it to 64 hex digits, without quotes"
    );
    Ok(Wallet::from_secret(&secret)?)
}

fn unlock(file: &Path, password_file: &str) -> anyhow::Result<Wallet> {
    let name = file.display().to_string();
    let failed = |why| anyhow::anyhow!("--keystore {name}: {why}");
    let keystore = Keystore::read(file).map_err(failed)?;
    let password = match path("password-file", password_file)? {
        Some(file) => read(&file, PASSWORD_LEN_MAX)
            .and_then(|bytes| first_line(&bytes))
            .with_context(|| format!("--password-file {}", file.display()))?,
        None => ask_password(&name)?,
    };
    if let Some(wallet) = keystore.unlock(&password).map_err(failed)? {
        return Ok(wallet);
    }
    bail!("--keystore {name}: the password is wrong. Spaces, quotes and letter case are part of it")
}

/// The password in a file, without a byte order mark and the line ending.
fn first_line(bytes: &[u8]) -> anyhow::Result<Password> {
    let text = Password::new(synod_input::secret(bytes)?);
    Ok(Password::new(
        text.lines().next().unwrap_or_default().to_owned(),
    ))
}

/// Reads the password of a keystore or a user from the terminal.
pub fn ask_password(keystore: &str) -> anyhow::Result<Password> {
    ensure!(
        stdin().is_terminal(),
        "cannot ask for the password of {keystore} without a terminal. Pass --password-file FILE"
    );
    let typed = crate::progress::above(|| {
        write!(stderr(), "Password for {keystore}: ")?;
        let typed = without_echo(|| {
            let mut line = Zeroizing::new(String::new());
            stdin().read_line(&mut line).map(|_| line)
        })?;
        writeln!(stderr())?;
        anyhow::Ok(typed)
    })?;
    Ok(Zeroizing::new(
        typed.trim_end_matches(['\r', '\n']).to_owned(),
    ))
}

/// The terminal shows nothing meanwhile.
fn without_echo<T>(typing: impl FnOnce() -> std::io::Result<T>) -> anyhow::Result<T> {
    use rustix::termios::{LocalModes, OptionalActions::Now, tcgetattr, tcsetattr};
    let before = tcgetattr(stdin())?;
    let mut silent = before.clone();
    silent.local_modes -= LocalModes::ECHO;
    tcsetattr(stdin(), Now, &silent)?;
    let typed = typing();
    tcsetattr(stdin(), Now, &before)?;
    Ok(typed?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_keeps_its_spaces_quotes_and_case() {
        let password = |bytes: &[u8]| first_line(bytes).unwrap().as_str().to_owned();
        assert_eq!(password(b" \"Pw\" \r\nsecond line\r\n"), " \"Pw\" ");
        assert_eq!(password(b"\xff\xfeP\0w\0 \0\r\0\n\0"), "Pw ");
        assert_eq!(password(b"\xef\xbb\xbfPw\n"), "Pw");
        assert_eq!(password(b""), "");
        assert!(first_line(b"Gr\xfc\xdfe").is_err());
    }
}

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
    let failed = |why: String| anyhow::anyhow!("--keystore {name}: {why}");
    let keystore = Keystore::read(file).map_err(failed)?;
    let passwords = match path("password-file", password_file)? {
        Some(file) => read(&file, PASSWORD_LEN_MAX)
            .and_then(|bytes| passwords(&bytes))
            .with_context(|| format!("--password-file {}", file.display()))?,
        None => vec![ask_password(&name)?],
    };
    for password in &passwords {
        if let Some(wallet) = keystore.unlock(password).map_err(failed)? {
            return Ok(wallet);
        }
    }
    bail!("--keystore {name}: the password is wrong. Spaces, quotes and letter case are part of it")
}

/// The passwords that a file may mean: its first line decoded, then its first line byte for byte. A tool that encrypted
/// the key with the same file may have taken a byte order mark as part of the password.
fn passwords(bytes: &[u8]) -> anyhow::Result<Vec<Password>> {
    let first_line = |text: &str| Password::new(text.lines().next().unwrap_or_default().to_owned());
    let decoded = synod_input::secret(bytes).map(|text| first_line(&Password::new(text)));
    let verbatim = str::from_utf8(bytes).ok().map(first_line);
    Ok(match (decoded, verbatim) {
        (Ok(decoded), Some(verbatim)) if decoded != verbatim => vec![decoded, verbatim],
        (Ok(only), _) | (Err(_), Some(only)) => vec![only],
        (Err(why), None) => return Err(why.into()),
    })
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

    fn candidates(bytes: &[u8]) -> Vec<String> {
        let passwords = passwords(bytes).unwrap();
        passwords
            .iter()
            .map(|text| text.as_str().to_owned())
            .collect()
    }

    #[test]
    fn a_password_keeps_its_spaces_quotes_and_case() {
        assert_eq!(candidates(b" \"Pw\" \r\nsecond line\r\n"), [" \"Pw\" "]);
        assert_eq!(candidates(b"\xff\xfeP\0w\0 \0\r\0\n\0"), ["Pw "]);
        assert_eq!(candidates(b""), [""]);
        assert!(passwords(b"Gr\xfc\xdfe").is_err());
    }

    #[test]
    fn the_verbatim_first_line_is_tried_too() {
        assert_eq!(candidates(b"\xef\xbb\xbfPw\n"), ["Pw", "\u{feff}Pw"]);
        assert_eq!(candidates(b"Pw\r"), ["Pw", "Pw\r"]);
        assert_eq!(candidates(b"P\0w\0x"), ["P\0w\0x"]);
    }
}

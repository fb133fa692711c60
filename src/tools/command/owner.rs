//! Values, files and confirmations for `synod deploy` and the other commands of owners.

use crate::files::typed_path;
use anyhow::{Context, bail, ensure};
use std::fs::File;
use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::path::{Path, PathBuf};
use synod_chain::Roots;
use zeroize::Zeroizing;

/// Longest file of root certificates.
const ROOTS_LEN_MAX: u64 = 1 << 20;

/// Like `println!`, but returns the error if stdout is closed.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => {
        std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($words)*)))?
    };
}

/// Parses an amount of ether, such as `0.01`, `.5` or `2 ETH`.
pub fn wei(text: &str) -> Result<u128, &'static str> {
    let text = synod_input::word(text);
    let number = text.strip_suffix("ether").or(text.strip_suffix("eth"));
    let number = number.unwrap_or(&text).trim_end();
    if number.contains(',') {
        return Err(
            "a comma is ambiguous, since it can mark decimals or thousands. Write 1000 or 1.5",
        );
    }
    let zero = if number.starts_with('.') { "0" } else { "" };
    synod_chain::ether(&format!("{zero}{number}"))
        .ok_or("not an amount of ether. Write a number with at most 18 decimals, such as 0.01")
}

/// Parses a whole number of at least 1.
pub fn positive(text: &str) -> anyhow::Result<u64> {
    let number = synod_input::integer(text)?;
    ensure!(number > 0, "the number must be at least 1");
    Ok(number)
}

/// Parses a duration in whole seconds.
pub fn seconds(text: &str) -> anyhow::Result<u64> {
    let duration = match synod_input::integer(text) {
        Ok(seconds) => return Ok(seconds),
        // Without a unit, `1.000` could mean a thousand.
        Err(why) if !text.contains(char::is_alphabetic) => return Err(why.into()),
        Err(_) => synod_input::duration(text)?,
    };
    ensure!(
        duration.subsec_nanos() == 0,
        "the duration must be a whole number of seconds"
    );
    Ok(duration.as_secs())
}

/// The path in option `name`, with `~` expanded. An empty option names no path.
pub fn path(name: &str, text: &str) -> anyhow::Result<Option<PathBuf>> {
    let path = (!text.is_empty()).then(|| typed_path(text));
    path.transpose().with_context(|| format!("--{name} {text}"))
}

/// Reads a small file. The bytes are wiped on drop, since they may be a password.
pub fn read(path: &Path, len_max: u64) -> anyhow::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)
        .and_then(|file| file.take(len_max + 1).read_to_end(&mut bytes))
        .context("cannot read the file")?;
    ensure!(
        bytes.len() as u64 <= len_max,
        "the file is larger than {len_max} bytes"
    );
    Ok(bytes)
}

/// The root certificates of `--rpc-ca`, or else the public ones.
pub fn roots(rpc_ca: Option<&str>) -> anyhow::Result<Roots> {
    let Some(file) = path("rpc-ca", rpc_ca.unwrap_or_default())? else {
        ensure!(
            rpc_ca.is_none(),
            "--rpc-ca or SYNOD_RPC_CA is empty. Name a PEM file, or remove it to use the public roots"
        );
        return Ok(Roots::default());
    };
    let load = || {
        let pem = synod_input::text(&read(&file, ROOTS_LEN_MAX)?)?;
        Roots::from_pem(&pem).map_err(anyhow::Error::msg)
    };
    load().with_context(|| format!("--rpc-ca {}", file.display()))
}

/// Prints a line after signing. A closed output must not fail the command, because a script would then repeat it.
pub fn report(line: &str) {
    if writeln!(stdout(), "{line}").is_err() {
        let _ = writeln!(std::io::stderr(), "{line}");
    }
}

/// Asks for confirmation on the terminal, unless `--yes` was given.
pub fn confirmed(question: &str, yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    ensure!(
        stdin().is_terminal(),
        "nothing was sent, because there is no terminal to confirm on. Pass --yes to confirm"
    );
    write!(stdout(), "{question} [y/N] ")?;
    stdout().flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if !["y", "yes"].contains(&synod_input::word(&answer).as_str()) {
        bail!("cancelled; nothing was sent");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_exact_and_never_guessed() {
        for text in ["0.5", ".5", " \"0.50\" ", "0.5 ETH", "0.5ether"] {
            assert_eq!(wei(text), Ok(500_000_000_000_000_000), "{text}");
        }
        assert_eq!(wei("1.000"), wei("1"));
        for text in ["1,000", "0,5", "1,000.5 eth"] {
            assert!(wei(text).unwrap_err().contains("ambiguous"), "{text}");
        }
        for text in ["", ".", "eth", "-1", "1 000", "1e3", "5 gwei", "0x10"] {
            assert!(wei(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_lifetime_takes_units_and_is_not_rounded() {
        for text in ["86400", "24h", "1 day"] {
            assert_eq!(seconds(text).unwrap(), 86_400, "{text}");
        }
        for text in ["1.5", "500ms", "86,400", "1.000", "-1"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }
}

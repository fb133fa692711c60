//! Signing with a cold wallet: prints an EIP-712 message as JSON and as a QR code, and reads the signature back.

use super::options::text;
use crate::args::{switch, value};
use anyhow::Context;
use clap::{Arg, ArgMatches};
use qrcode::QrCode;
use qrcode::render::unicode::Dense1x2;
use serde_json::Value;
use std::io::{IsTerminal, Write, stdin, stdout};
use synod_command::say;

/// `--print`, and `--signature` that goes with it.
pub(super) fn arguments() -> [Arg; 2] {
    let signature = value("signature", "HEX").requires("print");
    [
        switch(
            "print",
            "Print the EIP-712 message as JSON and a QR code for a cold wallet, then ask for its signature",
        ),
        signature.help("With --print, use this signature instead of asking for it"),
    ]
}

/// Shows the message and takes the signature back; none: nobody is there to type it, and `again` says how the command goes on.
pub(super) fn signature(
    args: &ArgMatches,
    whose: &str,
    message: &Value,
    again: &str,
) -> anyhow::Result<Option<Vec<u8>>> {
    let message = message.to_string();
    say!("Sign this message with {whose} (eth_signTypedData_v4, or `cast wallet sign --data`):\n");
    say!("{message}\n");
    if stdout().is_terminal() {
        let columns = rustix::termios::tcgetwinsize(stdout()).map_or(0, |size| size.ws_col);
        say!("{}\n", picture(&message, usize::from(columns))?);
    }
    let mut text = text(args, "signature").to_owned();
    if text.is_empty() {
        if !stdin().is_terminal() {
            say!("Then run the same command with {again} --signature 0x…");
            return Ok(None);
        }
        write!(stdout(), "Signature: ")?;
        stdout().flush()?;
        stdin().read_line(&mut text)?;
    }
    let text = synod_input::word(&text);
    let signature = hex::decode(text.strip_prefix("0x").unwrap_or(&text));
    signature
        .map(Some)
        .context("the signature must be hex digits, with or without 0x")
}

/// Black on white whatever the terminal's colours are: cameras want it so. Half a line for each row, one column for each dot.
fn picture(message: &str, columns: usize) -> anyhow::Result<String> {
    let code = QrCode::new(message)?.render::<Dense1x2>().build();
    let width = code.lines().map(|line| line.chars().count()).max();
    let width = width.unwrap_or_default();
    if width > columns {
        return Ok(format!(
            "(The QR code needs {width} columns, and this terminal has {columns}.)"
        ));
    }
    let line = |line: &str| format!("\x1b[30;107m{line}\x1b[0m");
    Ok(code.lines().map(line).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qr_code_is_shown_only_if_it_fits() {
        let message = "x".repeat(700);
        let wide = picture(&message, 200).expect("a picture");
        let dots = |line: &str| {
            line.trim_start_matches("\x1b[30;107m")
                .trim_end_matches("\x1b[0m")
                .chars()
                .count()
        };
        let width = wide.lines().map(dots).max().expect("lines");
        assert!((90..140).contains(&width), "{width}");
        // cameras need a light margin around it
        let margin = wide.lines().next().expect("a line");
        assert!(margin.starts_with("\x1b[30;107m ") && dots(margin.trim_end()) == width);
        assert!(!margin.contains('█') && wide.contains('█'));
        let narrow = picture(&message, width - 1).expect("words");
        assert!(
            !narrow.contains('█') && narrow.contains(&width.to_string()),
            "{narrow}"
        );
        assert!(picture(&message, width).expect("a picture").contains('█'));
    }
}

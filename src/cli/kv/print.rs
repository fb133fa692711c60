//! Prints keys and values: unchanged to a pipe, escaped to a terminal, or as one JSON object a line.

use serde::Serialize;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use synod_command::output::escaped;
use synod_etcd::pb;

#[derive(Clone, Copy)]
enum Format {
    Exact,
    Escaped,
    Json,
}

pub(super) struct Printer<W = BufWriter<Stdout>> {
    out: W,
    format: Format,
}

impl Printer {
    pub(super) fn stdout(json: bool) -> Self {
        let format = match (json, io::stdout().is_terminal()) {
            (true, _) => Format::Json,
            (false, true) => Format::Escaped,
            (false, false) => Format::Exact,
        };
        let out = BufWriter::new(io::stdout());
        Self { out, format }
    }
}

impl<W: Write> Printer<W> {
    /// Prints each of `lines` and a newline, or with `--json` the message.
    pub(super) fn record(&mut self, message: &impl Serialize, lines: &[&[u8]]) -> io::Result<()> {
        match self.format {
            // The gateway's JSON has bytes in base64, so it is ASCII.
            Format::Json => writeln!(self.out, "{}", serde_json::to_string(message)?),
            Format::Escaped => {
                let print = |line: &&[u8]| writeln!(self.out, "{}", escaped(line));
                lines.iter().try_for_each(print)
            }
            Format::Exact => lines.iter().try_for_each(|line| {
                self.out.write_all(line)?;
                self.out.write_all(b"\n")
            }),
        }
    }

    /// Prints a value alone. Nothing is added in a pipe, and a terminal keeps its line breaks.
    pub(super) fn value(&mut self, entry: &pb::KeyValue) -> io::Result<()> {
        if matches!(self.format, Format::Exact) {
            return self.out.write_all(&entry.value);
        }
        let text = entry.value.strip_suffix(b"\n").unwrap_or(&entry.value[..]);
        let lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').collect();
        self.record(entry, &lines)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"a\nb\x1b[2J";
    const VALUE: &[u8] = b"gr\xc3\xbcn\n\xc2\x9b\xe2\x80\xae\r\x9b\n";

    /// The output for the value alone, and for the key with its value.
    fn printed(format: Format) -> [Vec<u8>; 2] {
        let entry = pb::KeyValue {
            key: KEY.into(),
            value: VALUE.into(),
            ..Default::default()
        };
        let [mut alone, mut listed] = [Vec::new(), Vec::new()].map(|out| Printer { out, format });
        alone.value(&entry).unwrap();
        listed.record(&entry, &[KEY, VALUE]).unwrap();
        [alone.out, listed.out]
    }

    #[test]
    fn a_pipe_gets_the_exact_bytes() {
        let [alone, listed] = printed(Format::Exact);
        assert_eq!(alone, VALUE);
        assert_eq!(listed, [KEY, b"\n", VALUE, b"\n"].concat());
    }

    #[test]
    fn keys_and_values_cannot_control_a_terminal() {
        let [alone, listed] = printed(Format::Escaped).map(|it| String::from_utf8(it).unwrap());
        assert_eq!(alone, "grün\n\\u{9b}\\u{202e}\\r\\x9b\n");
        assert_eq!(
            listed,
            "a\\nb\\u{1b}[2J\ngrün\\n\\u{9b}\\u{202e}\\r\\x9b\\n\n"
        );
    }
}

//! The tail of a node's log for failure messages. It is short, so that the error after it survives truncated output.

use std::path::Path;

const LINES: usize = 30;
const LINE_CHARS: usize = 300;
/// What hyper says of each request, and what a network that doubles frames makes a node say.
const NOISE: [&str; 4] = [
    "idle connection",
    " is a replay or too old",
    "connected to 127.0.0.1",
    "current is None: the older session ends",
];

pub fn end_of(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let is_noise = |line: &&str| NOISE.iter().any(|noise| line.contains(noise));
    let lines: Vec<&str> = text.lines().filter(|line| !is_noise(line)).collect();
    let mut end = format!("--- {}\n", path.display());
    for line in &lines[lines.len().saturating_sub(LINES)..] {
        end.extend(line.chars().take(LINE_CHARS));
        end.push('\n');
    }
    end
}

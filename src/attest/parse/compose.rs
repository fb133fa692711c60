//! Reads a node's measured configuration from its `app-compose.json`.
//!
//! This is no audit. It is for a file whose hash the policy allows, and recognises only the layout of `app-compose.yaml`.

use toml::{Table, Value};

/// Whether the file has exactly one `SYNOD_CONFIG: |` block, and that block turns this option on.
pub fn measured_switch(app_compose: &str, option: &str) -> bool {
    let is_on = |value: &Value| match value {
        Value::Boolean(is_on) => *is_on,
        Value::Integer(number) => *number == 1,
        Value::String(text) => synod_input::boolean(text).unwrap_or(false),
        _ => false,
    };
    let config = config(app_compose).unwrap_or_default();
    let mut entries = config.iter();
    entries.any(|(key, value)| synod_input::key(key) == option && is_on(value))
}

fn config(app_compose: &str) -> Option<Table> {
    let json: serde_json::Value = serde_json::from_str(app_compose).ok()?;
    let is_blank = |line: &str| matches!(line.trim().chars().next(), None | Some('#'));
    let lines = json.get("docker_compose_file")?.as_str()?.lines();
    let mut lines = lines.filter(|line| !is_blank(line));
    let is_header = |line: &str| line.contains("SYNOD_CONFIG");
    let header = lines.find(|line| is_header(line))?;
    let style = header.trim().strip_prefix("SYNOD_CONFIG:")?.trim();
    if !style.starts_with('|') || lines.clone().any(is_header) {
        return None;
    }
    let indent = |line: &str| line.len() - line.trim_start().len();
    let block = lines.take_while(|line| indent(line) > indent(header));
    block.collect::<Vec<_>>().join("\n").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_top_level_literal_in_the_measured_configuration_counts() {
        const FILE: &str = include_str!("../../../app-compose.yaml");
        for (before, line, is_on) in [
            ("link-port =", "a-switch = true", true),
            ("link-port =", "A_Switch = 'yes' # why", true),
            ("link-port =", "a-switch = false", false),
            ("link-port =", "# a-switch = true", false),
            ("link-port =", "a-switch = '${FROM_THE_HOST}'", false),
            (
                "link-port =",
                "a-switch = true\n      SYNOD_CONFIG: |",
                false,
            ),
            ("same_as_own =", "a-switch = true", false),
            ("- data:/data", "a-switch = true", false),
        ] {
            let file = FILE.replace(before, &format!("{line}\n        {before}"));
            assert_ne!(file, FILE);
            let json = serde_json::json!({"docker_compose_file": file}).to_string();
            assert_eq!(measured_switch(&json, "a-switch"), is_on, "{line}");
        }
    }
}

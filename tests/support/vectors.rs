//! Finds the recordings of real agents and hardware, which are kept outside the repository.
//!
//! They are in the directory that `SYNOD_VECTORS` names, or in `shared/vectors` beside the clone. Without that directory
//! a test prints `SKIPPED`. With it, a missing file is a failure.

use serde_json::Value;
use std::io::Write as _;
use std::path::PathBuf;

/// Where a recording lies, or `None` after saying that `test` is skipped.
pub fn path(test: &str, file: &str) -> Option<PathBuf> {
    shared("vectors", "SYNOD_VECTORS", test, file)
}

/// The same for any directory of test data: the one that `variable` names, or `shared/NAME` beside the clone.
pub fn shared(name: &str, variable: &str, test: &str, file: &str) -> Option<PathBuf> {
    let named = std::env::var_os(variable).map(PathBuf::from);
    // A test runs in its crate's folder, and crates lie at several depths.
    let beside = || {
        let folder = std::env::current_dir().unwrap();
        let mut around = folder.ancestors().map(|up| up.join("shared"));
        let shared =
            around.find(|dir| ["vectors", "compat"].iter().any(|it| dir.join(it).is_dir()));
        shared.map(|dir| dir.join(name))
    };
    let Some(path) = named.or_else(beside).map(|dir| dir.join(file)) else {
        let notice =
            format!("SKIPPED {test}: no {file} in shared/{name} beside the clone ({variable})");
        writeln!(std::io::stderr(), "{notice}").ok();
        return None;
    };
    assert!(path.exists(), "{} is missing", path.display());
    Some(path)
}

/// The bytes of a recording.
pub fn bytes(test: &str, file: &str) -> Option<Vec<u8>> {
    path(test, file).map(|path| std::fs::read(path).unwrap())
}

/// A recording as JSON.
pub fn json(test: &str, file: &str) -> Option<Value> {
    bytes(test, file).map(|bytes| serde_json::from_slice(&bytes).unwrap())
}

/// A text field that has to be there.
pub fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field]
        .as_str()
        .unwrap_or_else(|| panic!("no text {field} in {value}"))
}

/// A hex field of known length that has to be there.
pub fn hex<const N: usize>(value: &Value, field: &str) -> [u8; N] {
    let digits = text(value, field).as_bytes();
    assert_eq!(digits.len(), 2 * N, "{field} of {value}");
    std::array::from_fn(|at| {
        let two = std::str::from_utf8(&digits[2 * at..2 * at + 2]).unwrap();
        u8::from_str_radix(two, 16).unwrap_or_else(|error| panic!("{field} of {value}: {error}"))
    })
}

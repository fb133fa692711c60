//! The keys that a command line selects.

/// One key, or all keys that start with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub key: Vec<u8>,
    pub is_prefix: bool,
}

impl Keys {
    /// The `key` and `range_end` of a request. An end of one zero byte means that the range has no end.
    pub fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key.clone();
        if !self.is_prefix {
            return (key, Vec::new());
        }
        match key.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => {
                let mut end = key[..=last].to_vec();
                end[last] += 1;
                (key, end)
            }
            None if key.is_empty() => (vec![0], vec![0]),
            None => (key, vec![0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_prefix() {
        let bounds = |key: &[u8], is_prefix| {
            let key = key.to_vec();
            Keys { key, is_prefix }.bounds()
        };
        assert_eq!(bounds(b"a/", false), (b"a/".to_vec(), Vec::new()));
        assert_eq!(bounds(b"a/", true), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(bounds(b"a\xff", true).1, b"b");
        assert_eq!(bounds(b"\xff", true), (vec![0xff], vec![0]));
        assert_eq!(bounds(b"", true), (vec![0], vec![0]));
    }
}

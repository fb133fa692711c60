//! Converts each option's text to one canonical form, so that `10s` and `10.0` are parsed and compared as equal.

use synod_input::{Error, SizeUnit, boolean, duration, integer, list, path, size, value, word};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Integer,
    Duration,
    /// Counted in this unit, which a bare number has too.
    Size(SizeUnit),
    Boolean,
    /// Letter case does not matter.
    Word,
    Hex,
    /// An IP address or `localhost`.
    Ip,
    /// Letter case matters.
    Text,
    Words,
    Urls,
    /// A path, or `unix:` and a path.
    Path,
    /// A path, or the file's content if the text has a line break.
    PathOrContent,
    /// `agent`, a URL or a [`Form::Path`].
    Collateral,
    /// Never altered, unless it is `file:` and a path.
    Verbatim,
}

impl Form {
    /// `home` replaces a leading `~` in a path. A blank value becomes the empty string.
    pub(super) fn canonical(self, text: &str, home: Option<&str>) -> Result<String, Error> {
        Ok(match self {
            Self::PathOrContent if text.contains('\n') => synod_input::text(text.as_bytes())?,
            Self::Verbatim => match value(text).split_once(':') {
                Some((scheme, file)) if word(scheme) == "file" => {
                    format!("file:{}", path(file, home)?.display())
                }
                _ => text.to_owned(),
            },
            _ if value(text).is_empty() => String::new(),
            Self::Integer => integer(text)?.to_string(),
            Self::Size(unit) => size(text, unit)?.to_string(),
            Self::Duration => duration(text)?.as_secs_f64().to_string(),
            Self::Boolean => boolean(text)?.to_string(),
            Self::Word | Self::Hex => word(text),
            Self::Ip => ip(text),
            Self::Text => value(text).to_owned(),
            Self::Words => list(text).join(",").to_ascii_lowercase(),
            Self::Urls => list(text).join(","),
            Self::Collateral if word(text) == "agent" => word(text),
            Self::Path | Self::PathOrContent | Self::Collateral => {
                match value(text).strip_prefix("unix:") {
                    Some(socket) => format!("unix:{}", path(socket, home)?.display()),
                    None => path(text, home)?.display().to_string(),
                }
            }
        })
    }

    /// Whether the meaning of `text` depends on `HOME`.
    pub(super) fn uses_home(self, text: &str) -> bool {
        self.canonical(text, None) == Err(Error::NoHome)
    }
}

pub(super) fn ip(text: &str) -> String {
    let text = word(text);
    let ipv6 = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    match ipv6.unwrap_or(&text) {
        "localhost" => "127.0.0.1".to_owned(),
        address => address.to_owned(),
    }
}

/// Scheme, host and port of each URL in a list.
pub(super) fn shown(urls: &str) -> String {
    let shown = urls.split(',').map(synod_chain::shown);
    shown.collect::<Vec<_>>().join(",")
}

//! The address of a bucket, and its credentials.

use reqwest::Url;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use zeroize::Zeroizing;

const FORM: &str = "write https://HOST/BUCKET[/PREFIX] or https://BUCKET.HOST[/PREFIX]?style=host, optionally with the \
    parameter region=REGION, or the path of a folder";
pub(crate) const AMAZON: &str = ".amazonaws.com";
/// Services without regions accept this one.
const DEFAULT_REGION: &str = "us-east-1";
const KEY_LEN_MAX: usize = 256;
const TOKEN_LEN_MAX: usize = 8_192;

/// Where objects are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Folder(PathBuf),
    S3(S3Location),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    pub(crate) endpoint: String,
    /// Empty if the endpoint's host names the bucket.
    pub(crate) bucket: String,
    /// Empty, or segments without a slash at either end.
    pub(crate) prefix: String,
    pub(crate) region: String,
}

/// An error never quotes the text, which may hold a password by mistake.
impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text.contains(':') {
            true => S3Location::parse(text).map(Self::S3),
            false if text.is_empty() => Err(FORM),
            false => Ok(Self::Folder(text.into())),
        }
    }
}

impl Location {
    /// The URL or path of an object. It keeps the parameters that the host name does not imply.
    pub fn url_of(&self, name: &str) -> String {
        let at = match self {
            Self::Folder(path) => return path.join(name).display().to_string(),
            Self::S3(at) => at,
        };
        let parts = [&at.endpoint, &at.bucket, &at.prefix].map(String::as_str);
        let base = Vec::from_iter(parts.into_iter().filter(|it| !it.is_empty())).join("/");
        let (style, region) = (
            if at.bucket.is_empty() { "host" } else { "path" },
            &at.region,
        );
        let query = [
            String::new(),
            format!("?style={style}"),
            format!("?region={region}"),
        ]
        .into_iter()
        .find(|query| S3Location::parse(&format!("{base}{query}")).as_ref() == Ok(at))
        .unwrap_or_else(|| format!("?style={style}&region={region}"));
        format!("{base}/{name}{query}")
    }

    /// Splits the URL or path of an object into its folder and its name.
    pub fn of_object(url: &str) -> Result<(Self, String), &'static str> {
        const NO_NAME: &str = "the address names no object. Add the object's path to it";
        match url.parse()? {
            Self::Folder(path) => {
                let name = path
                    .file_name()
                    .ok_or(NO_NAME)?
                    .to_string_lossy()
                    .into_owned();
                Ok((Self::Folder(path.with_file_name(".")), name))
            }
            Self::S3(at) if at.prefix.is_empty() => Err(NO_NAME),
            Self::S3(at) => {
                let (prefix, name) = at.prefix.rsplit_once('/').unwrap_or(("", &at.prefix));
                Ok((
                    Self::S3(S3Location {
                        prefix: prefix.to_owned(),
                        ..at
                    }),
                    name.to_owned(),
                ))
            }
        }
    }

    /// Whether both are buckets at the same scheme, host and port.
    pub fn has_endpoint_of(&self, other: &Self) -> bool {
        matches!((self, other), (Self::S3(one), Self::S3(other)) if one.endpoint == other.endpoint)
    }

    /// Refuses a folder that looks like a URL without its scheme, unless it exists. A relative path starts at `base`.
    pub fn check_folder(&self, base: &Path) -> Result<(), &'static str> {
        const REMEDY: &str =
            "put https:// before a host name, or ./ before a new folder whose name looks like one";
        let Self::Folder(path) = self else {
            return Ok(());
        };
        let text = path.to_string_lossy();
        let first = text.split(['/', '?']).next().unwrap_or_default();
        let is_host = first.contains('.') && first.split('.').all(is_plain)
            || ["localhost", "http", "https"].contains(&first);
        match is_host && !base.join(path).is_dir() {
            true => Err(REMEDY),
            false => Ok(()),
        }
    }
}

impl S3Location {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let url = Url::parse(text).map_err(|_| FORM)?;
        let host = url.host_str().ok_or(FORM)?;
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        match url.scheme() {
            "https" => {}
            "http" if ip.is_ok_and(|ip| ip.is_loopback()) || host == "localhost" => {}
            "http" => return Err("use https://, because a host could forge plain responses"),
            "s3" => {
                return Err("name the service too, as in https://s3.REGION.amazonaws.com/BUCKET");
            }
            _ => return Err(FORM),
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err("the URL is public, so give the credentials separately");
        }
        let (mut region, mut style) = (None, None);
        for parameter in url.query().into_iter().flat_map(|it| it.split('&')) {
            match parameter.split_once('=') {
                Some(("region", value)) if region.is_none() => region = Some(value),
                Some(("style", value)) if style.is_none() => style = Some(value),
                _ => return Err(FORM),
            }
        }
        let after_bucket = host.rfind(".s3.").map(|at| &host[at + 1..]);
        let is_in_host = match style {
            Some("host") => true,
            Some("path") => false,
            Some(_) => return Err(FORM),
            None => after_bucket.is_some() && host.ends_with(AMAZON),
        };
        let service = after_bucket.filter(|_| is_in_host).unwrap_or(host);
        let region = region.or(region_in(service)).unwrap_or(DEFAULT_REGION);
        let path = url.path().trim_matches('/');
        let is_path = is_in_host && path.is_empty() || path.split('/').all(is_plain);
        if url.fragment().is_some() || !is_path || !is_plain(region) {
            return Err(FORM);
        }
        let (bucket, prefix) = match is_in_host {
            true => ("", path),
            false => path.split_once('/').unwrap_or((path, "")),
        };
        Ok(Self {
            endpoint: url.origin().ascii_serialization(),
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            region: region.to_owned(),
        })
    }
}

/// AWS, Backblaze, Wasabi and Scaleway name their endpoints `s3.REGION.DOMAIN`.
fn region_in(host: &str) -> Option<&str> {
    let mut labels = host.strip_prefix("s3.")?.split('.');
    let region = labels.find(|it| *it != "dualstack")?;
    (region.contains('-') && labels.count() >= 2).then_some(region)
}

fn is_plain(segment: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !segment.is_empty() && segment.chars().all(is_allowed)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::S3(it) if it.bucket.is_empty() => {
                write!(f, "{}/{}?style=host", it.endpoint, it.prefix)
            }
            Self::S3(it) if it.prefix.is_empty() => write!(f, "{}/{}", it.endpoint, it.bucket),
            Self::S3(it) => write!(f, "{}/{}/{}", it.endpoint, it.bucket, it.prefix),
        }
    }
}

/// An access key, written as `KEY_ID:SECRET` or `KEY_ID:SECRET:token=SESSION_TOKEN`. A secret may contain colons.
#[derive(Clone)]
pub struct Credentials {
    pub(crate) key_id: Zeroizing<String>,
    pub(crate) secret: Zeroizing<String>,
    pub(crate) token: Option<Zeroizing<String>>,
}

impl FromStr for Credentials {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        // These characters would need quoting in a file of variables.
        let is_allowed = |c: char| c.is_ascii_graphic() && !"\"'`$\\#".contains(c);
        let fits =
            |it: &str, len_max| (1..=len_max).contains(&it.len()) && it.chars().all(is_allowed);
        let (key, token) = match text.trim().split_once(":token=") {
            Some((key, token)) => (key, Some(token)),
            None => (text.trim(), None),
        };
        let (key_id, secret) = key
            .split_once(':')
            .filter(|(key_id, secret)| fits(key_id, KEY_LEN_MAX) && fits(secret, KEY_LEN_MAX))
            .filter(|_| token.is_none_or(|it| fits(it, TOKEN_LEN_MAX)))
            .ok_or(
                "write KEY_ID:SECRET[:token=TOKEN] on one line, without spaces, quotes, $ or #",
            )?;
        Ok(Self {
            key_id: key_id.to_owned().into(),
            secret: secret.to_owned().into(),
            token: token.map(|it| it.to_owned().into()),
        })
    }
}

/// It shows nothing, and exists for the options that hold credentials.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

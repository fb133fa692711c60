//! The address of a bucket, and its credentials.

use reqwest::Url;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use zeroize::Zeroizing;

const FORM: &str = "write https://HOST/BUCKET, optionally with /PREFIX and ?region=REGION, or the path of a folder";
/// Services without regions accept this one.
const DEFAULT_REGION: &str = "us-east-1";
const KEY_LEN_MAX: usize = 256;

/// Where objects are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Folder(PathBuf),
    S3(S3Location),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    pub(crate) endpoint: String,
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
        if host.contains(".s3.") && host.ends_with(".amazonaws.com") {
            return Err("put the bucket in the path, as in https://s3.REGION.amazonaws.com/BUCKET");
        }
        let path = url.path().trim_matches('/');
        let region = match url.query() {
            Some(query) => query.strip_prefix("region=").ok_or(FORM)?,
            None => region_in(host).unwrap_or(DEFAULT_REGION),
        };
        if url.fragment().is_some() || !path.split('/').chain([region]).all(is_plain) {
            return Err(FORM);
        }
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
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
            Self::S3(it) if it.prefix.is_empty() => write!(f, "{}/{}", it.endpoint, it.bucket),
            Self::S3(it) => write!(f, "{}/{}/{}", it.endpoint, it.bucket, it.prefix),
        }
    }
}

/// An access key, written as `KEY_ID:SECRET`.
#[derive(Clone)]
pub struct Credentials {
    pub(crate) key_id: Zeroizing<String>,
    pub(crate) secret: Zeroizing<String>,
}

impl FromStr for Credentials {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        // These characters would need quoting in a file of variables.
        let is_allowed = |c: char| c.is_ascii_graphic() && !"\"'`$\\#".contains(c);
        let is_key = |it: &str| (1..=KEY_LEN_MAX).contains(&it.len()) && it.chars().all(is_allowed);
        let parts = text.trim().split_once(':');
        let (key_id, secret) = parts
            .filter(|(key_id, secret)| is_key(key_id) && is_key(secret))
            .ok_or("write KEY_ID:SECRET on one line, without spaces, quotes, $ or #")?;
        Ok(Self {
            key_id: key_id.to_owned().into(),
            secret: secret.to_owned().into(),
        })
    }
}

/// It shows nothing, and exists for the options that hold credentials.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

//! Reads the `--config` file. An error names the line and the key, and never repeats a value that may be secret.

use crate::values;
use anyhow::{Context, anyhow, bail, ensure};
use dstack_simulator::{
    AppCa, AppKeys, EventLog, HostVersion, KeyProvider, MrConfigId, Mrtd, hardware::Fault,
};
use std::{
    collections::BTreeMap,
    fs::File,
    io::Read as _,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use toml::de::{DeTable, DeValue};

/// Largest file that is read.
pub(super) const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The settings in the file.
#[derive(Default)]
pub(super) struct Written {
    pub(super) dir: Option<PathBuf>,
    pub(super) socket: Option<PathBuf>,
    pub(super) instances: Option<u32>,
    pub(super) tappd: bool,
    pub(super) http: Option<SocketAddr>,
    pub(super) seed: Option<[u8; 32]>,
    pub(super) instance_seeds: Vec<[u8; 32]>,
    pub(super) compose: Option<PathBuf>,
    pub(super) app_id: Option<[u8; 20]>,
    pub(super) key_provider: Option<KeyProvider>,
    pub(super) os_image_hash: Option<[u8; 32]>,
    pub(super) mr_config_id: Option<MrConfigId>,
    pub(super) dstack_version: Option<HostVersion>,
    pub(super) mrtd: Vec<Mrtd>,
    pub(super) separate_processors: bool,
    pub(super) tcb_update_date: Option<u64>,
    pub(super) tcb_rollout_at: Option<u64>,
    pub(super) fault: Option<Fault>,
    pub(super) write_collateral: Option<PathBuf>,
    pub(super) app_keys: Option<AppKeys>,
    pub(super) app_ca: Option<AppCa>,
    pub(super) traits: WrittenTraits,
}

#[derive(Default)]
pub(super) struct WrittenTraits {
    pub(super) event_log: Option<EventLog>,
    pub(super) quote_time_ms: Option<u64>,
    pub(super) quote_fails_every: Option<u32>,
    pub(super) drop_every: Option<u32>,
}

pub(super) fn read_file(path: &Path) -> anyhow::Result<Written> {
    let bytes = read_bytes(path).context("cannot read the --config file")?;
    let base = path.parent().unwrap_or(Path::new(""));
    parse(&bytes, base).with_context(|| format!("invalid settings in {}", path.display()))
}

/// The compose file is hashed, so its encoding and line endings are never converted.
pub(super) fn read_compose(path: &Path) -> anyhow::Result<String> {
    String::from_utf8(read_bytes(path)?)
        .map_err(|_| anyhow!("{} is not UTF-8 text; save it as UTF-8", path.display()))
}

fn read_bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .with_context(|| path.display().to_string())?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "{} is too large; it may have at most {FILE_BYTES_MAX} bytes",
        path.display()
    );
    Ok(bytes)
}

/// Relative paths start at `base`.
fn parse(bytes: &[u8], base: &Path) -> anyhow::Result<Written> {
    let text = synod_input::text(bytes)?;
    // The parser's full message quotes the line, which may hold a key.
    let document = DeTable::parse(&text).map_err(|error| {
        let line = line_at(&text, error.span().map_or(0, |span| span.start));
        anyhow!("line {line}: {}", error.message())
    })?;
    let path = |text: &str| values::path(text).map(|path| base.join(path));
    let mut table = Table::new(&text, document.get_ref())?;
    let written = Written {
        dir: table.value("dir", path)?,
        socket: table.value("socket", path)?,
        instances: table.value("instances", values::instances)?,
        tappd: table.value("tappd", values::boolean)?.unwrap_or(false),
        http: table.value("http", values::ip_port)?,
        seed: table.value("seed", values::secret_hex)?,
        instance_seeds: table.list("instance_seeds", values::secret_hex)?,
        compose: table.value("compose", path)?,
        app_id: table.value("app_id", values::address)?,
        key_provider: table.value("key_provider", values::key_provider)?,
        os_image_hash: table.value("os_image_hash", values::public_hex)?,
        mr_config_id: table.value("mr_config_id", values::mr_config_id)?,
        dstack_version: table.value("dstack_version", values::named)?,
        mrtd: table.list("mrtd", values::named)?,
        separate_processors: table
            .value("separate_processors", values::boolean)?
            .unwrap_or(false),
        tcb_update_date: table.value("tcb_update_date", values::integer)?,
        tcb_rollout_at: table.value("tcb_rollout_at", values::integer)?,
        fault: table.value("fault", values::named)?,
        write_collateral: table.value("write_collateral", path)?,
        app_keys: table.table("app_keys", app_keys)?,
        app_ca: table.table("app_ca", app_ca)?,
        traits: table.table("traits", traits)?.unwrap_or_default(),
    };
    table.reject_unknown_keys()?;
    Ok(written)
}

fn app_keys(mut table: Table<'_>) -> anyhow::Result<AppKeys> {
    let root = table.value("root", values::secret_hex::<32>)?;
    let link = table.value("link", values::secret_hex::<65>)?;
    table.reject_unknown_keys()?;
    Ok(AppKeys {
        root: root
            .context("`root` is missing; add the app root key")?
            .into(),
        link: link.map_or_else(Vec::new, Vec::from),
    })
}

fn app_ca(mut table: Table<'_>) -> anyhow::Result<AppCa> {
    let pem = |text: &str| Ok(text.to_owned());
    let certificates = table.value("certificates", pem)?;
    let key = table.value("key", pem)?;
    table.reject_unknown_keys()?;
    Ok(AppCa {
        certificates: certificates.context("`certificates` is missing; add them as PEM")?,
        key: key
            .context("`key` is missing; add the CA's key as PEM")?
            .into(),
    })
}

fn traits(mut table: Table<'_>) -> anyhow::Result<WrittenTraits> {
    let traits = WrittenTraits {
        event_log: table.value("event_log", values::event_log)?,
        quote_time_ms: table.value("quote_time_ms", values::quote_time_ms)?,
        quote_fails_every: table.value("quote_fails_every", values::integer)?,
        drop_every: table.value("drop_every", values::integer)?,
    };
    table.reject_unknown_keys()?;
    Ok(traits)
}

/// A TOML table whose keys match in any letter case, with dashes or underscores.
struct Table<'a> {
    text: &'a str,
    /// The entries that have not been read yet, by their normalised keys.
    unread: BTreeMap<String, Entry<'a>>,
    /// The keys that were asked for, as candidates for a suggestion.
    known: Vec<&'static str>,
}

struct Entry<'a> {
    key: &'a str,
    offset: usize,
    value: &'a DeValue<'a>,
}

impl<'a> Table<'a> {
    fn new(text: &'a str, table: &'a DeTable<'a>) -> anyhow::Result<Self> {
        let mut this = Self {
            text,
            unread: BTreeMap::new(),
            known: Vec::new(),
        };
        for (key, value) in table {
            let entry = Entry {
                key: key.get_ref(),
                offset: key.span().start,
                value: value.get_ref(),
            };
            let normalised = synod_input::key(entry.key);
            if let Some(other) = this.unread.get(&normalised) {
                let (first, second) = (this.locate(other), this.locate(&entry));
                bail!("{first} and {second} are the same setting; remove one");
            }
            this.unread.insert(normalised, entry);
        }
        Ok(this)
    }

    /// Passes the entry to `read`, if there is one, and adds its location to an error.
    fn take<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&'a DeValue<'a>) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        self.known.push(key);
        let entry = self.unread.remove(&synod_input::key(key));
        entry
            .map(|entry| read(entry.value).with_context(|| self.locate(&entry)))
            .transpose()
    }

    fn value<T>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> anyhow::Result<Option<T>> {
        self.take(key, |value| {
            parse(&scalar(value)?).map_err(anyhow::Error::msg)
        })
    }

    /// Reads an array, or one string with commas between the items.
    fn list<T>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> anyhow::Result<Vec<T>> {
        let parse = |text: &str| parse(text).map_err(anyhow::Error::msg);
        let items = self.take(key, |value| match value.as_array() {
            Some(items) => items
                .iter()
                .map(|item| parse(&scalar(item.get_ref())?))
                .collect(),
            None => synod_input::list(&scalar(value)?)
                .into_iter()
                .map(parse)
                .collect(),
        })?;
        Ok(items.unwrap_or_default())
    }

    fn table<T>(
        &mut self,
        key: &'static str,
        read: fn(Table<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        let text = self.text;
        self.take(key, |value| match value.as_table() {
            Some(table) => read(Table::new(text, table)?),
            None => bail!("not a table; write [{key}] on a line of its own"),
        })
    }

    fn reject_unknown_keys(self) -> anyhow::Result<()> {
        let Some(entry) = self.unread.values().min_by_key(|entry| entry.offset) else {
            return Ok(());
        };
        let advice = match synod_input::suggest(entry.key, self.known.iter().copied()) {
            Some(key) => format!("did you mean `{key}`?"),
            None => format!("use one of {}", self.known.join(", ")),
        };
        bail!("{}: unknown setting; {advice}", self.locate(entry))
    }

    fn locate(&self, entry: &Entry<'_>) -> String {
        format!(
            "`{}` in line {}",
            entry.key,
            line_at(self.text, entry.offset)
        )
    }
}

/// The value as it would be typed on the command line.
fn scalar(value: &DeValue<'_>) -> anyhow::Result<String> {
    Ok(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) if number.radix() < 10 => {
            u64::from_str_radix(number.as_str(), number.radix())?.to_string()
        }
        DeValue::Integer(number) => number.to_string(),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(boolean) => boolean.to_string(),
        DeValue::Datetime(_) => bail!("dates are not supported; write Unix seconds"),
        DeValue::Array(_) | DeValue::Table(_) => {
            bail!("this setting takes one value; remove the brackets")
        }
    })
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text
        .bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
}

//! The options of `synod guard` and `synod sidecar`. The command line, the audit and `synod compose protect` all read
//! this table.

mod table;

pub use table::OPTIONS;

/// One option. Its name has no dashes in front.
pub struct Row {
    pub name: &'static str,
    pub section: Section,
    pub value: Value,
    pub help: &'static str,
    pub rules: &'static [Rule],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Section {
    General,
    /// Its options conflict with `--local`.
    Volume,
    /// Its options need `--local`.
    Local,
    Cluster,
    Approval,
    /// Only the sidecar has these.
    Sidecar,
}

/// The kind of an option's value. The text is its placeholder in the help.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Value {
    Switch,
    Text(&'static str),
    Path(&'static str),
    /// A file whose content decides what is trusted, so a measured command line must contain it.
    TrustedFile,
    Number,
    Duration,
    /// A bare number is in MiB.
    Size,
    /// An Ethereum address.
    Address,
    Choice(&'static str, &'static [&'static str]),
    ColdStarts,
    ExitCodes,
    Hash,
    KeyEpoch,
    Lease,
    Loopback,
    PortOffset,
    SnapshotCount,
    SocketAddress,
    VariablesHashes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Alias(&'static str),
    Default(&'static str),
    /// The host may set this variable, so its value must be verified, or need an approval.
    Variable(&'static str),
    /// The help does not show the variable's value.
    Secret,
    Required,
    RequiredUnless(&'static [&'static str]),
    Requires(&'static str),
    Conflicts(&'static [&'static str]),
    Repeats,
    /// `-h` shows it. `--help` shows all but the hidden ones.
    Common,
    Hidden,
    /// The sidecar has it too.
    Shared,
    SidecarHelp(&'static str),
    SidecarVariable(&'static str),
    /// `synod compose protect` takes it from its earlier output, so that a later run neither accepts a loss that has
    /// happened meanwhile, nor leaves data behind, nor deletes snapshots.
    Kept,
    /// A measured file may not have it, for this reason.
    Refused(&'static str),
    /// A measured file may have it only for one start.
    FirstStart(&'static str),
    /// The audit warns of it.
    Risky(&'static str),
    /// A measured file must have it. The text says what to add.
    Needed(&'static str),
}

impl Row {
    /// Finds an option by its name or its alias.
    pub fn find(name: &str) -> Option<&'static Self> {
        let has_name = |row: &&Self| {
            row.name == name
                || (row.rules.iter()).any(|it| matches!(it, Rule::Alias(it) if *it == name))
        };
        OPTIONS.iter().find(has_name)
    }

    pub fn has(&self, rule: Rule) -> bool {
        self.rules.contains(&rule)
    }
}

/// The names of the options whose value is a [`Value::TrustedFile`].
pub fn trusted_files() -> impl Iterator<Item = &'static str> {
    let rows = OPTIONS.iter().filter(|it| it.value == Value::TrustedFile);
    rows.map(|it| it.name)
}

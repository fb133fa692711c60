//! What an application's owner may see and do in a running copy. The setting is measured, so the application's users
//! can rely on it.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnerAccess {
    /// Only guard's own messages.
    #[default]
    None,
    /// Also the services' output.
    Logs,
    /// Also commands, files and unpublished ports.
    Full,
}

impl OwnerAccess {
    pub const ALL: [Self; 3] = [Self::None, Self::Logs, Self::Full];

    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Logs => "logs",
            Self::Full => "full",
        }
    }

    /// One line for an auditor. `key` is the file's `owner-key`.
    pub fn describe(self, key: Option<[u8; 20]>) -> String {
        const RAISE: &str = "It can raise this by an upgrade, which is visible on chain";
        let key = key.map(address).unwrap_or_default();
        match self {
            Self::None => {
                format!("none: the owner reads neither the services' logs nor their data. {RAISE}")
            }
            Self::Logs => {
                format!("logs: the owner reads the services' logs, but not their data. {RAISE}")
            }
            Self::Full => {
                format!("full: the key {key} can read and change all data, and run any command")
            }
        }
    }

    /// The error for a command that needs more than this.
    pub fn refusal(self, needed: Self) -> String {
        let lines = match needed {
            Self::Full => "`owner-access: full` and `owner-key: ADDRESS`".to_owned(),
            Self::None | Self::Logs => format!("`owner-access: {}`", needed.name()),
        };
        let name = self.name();
        format!(
            "the application has `owner-access: {name}`. Add {lines} to x-synod, and deploy it. Its users can see that change"
        )
    }
}

pub(crate) fn address(key: [u8; 20]) -> String {
    format!("0x{}", hex::encode(key))
}

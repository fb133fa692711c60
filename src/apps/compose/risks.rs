//! The unsafe choices that the audit refuses, unless the file lists them under `unsafe` in `x-synod`.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// A volume that was not protected starts without its files once it is.
    EmptyVolumes,
    /// The application keeps no data.
    NoVolumes,
    /// A database publishes a port, and Synod sees no login.
    OpenDatabase,
    /// The host can set a variable of the application.
    OpenVariables,
    /// The measured file, which is public, has a database's password.
    PublicSecrets,
    /// A service writes to a folder that the host can roll back.
    UnprotectedData,
    /// MongoDB confirms a write before it syncs, unless the client asks it to wait for the journal.
    UnsyncedMongodb,
}

impl Risk {
    pub const ALL: [Self; 7] = [
        Self::EmptyVolumes,
        Self::NoVolumes,
        Self::OpenDatabase,
        Self::OpenVariables,
        Self::PublicSecrets,
        Self::UnprotectedData,
        Self::UnsyncedMongodb,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::EmptyVolumes => "empty-volumes",
            Self::NoVolumes => "no-volumes",
            Self::OpenDatabase => "open-database",
            Self::OpenVariables => "open-variables",
            Self::PublicSecrets => "public-secrets",
            Self::UnprotectedData => "unprotected-data",
            Self::UnsyncedMongodb => "unsynced-mongodb",
        }
    }

    /// The last sentence of a refusal.
    pub fn advice(self) -> String {
        format!("To accept that, add `unsafe: [{}]` to x-synod", self.name())
    }
}

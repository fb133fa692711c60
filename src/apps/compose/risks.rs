//! The unsafe choices that the audit refuses, unless the file lists them under `unsafe` in `x-synod`.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// A volume that was not protected starts without its files once it is.
    EmptyVolumes,
    /// The application keeps no data.
    NoVolumes,
    /// The host can set a variable of the application.
    OpenVariables,
    /// The measured file, which is public, has a password.
    PublicSecrets,
    /// A service writes to a folder that the host can roll back.
    UnprotectedData,
}

impl Risk {
    pub const ALL: [Self; 5] = [
        Self::EmptyVolumes,
        Self::NoVolumes,
        Self::OpenVariables,
        Self::PublicSecrets,
        Self::UnprotectedData,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::EmptyVolumes => "empty-volumes",
            Self::NoVolumes => "no-volumes",
            Self::OpenVariables => "open-variables",
            Self::PublicSecrets => "public-secrets",
            Self::UnprotectedData => "unprotected-data",
        }
    }

    /// The last sentence of a refusal.
    pub fn advice(self) -> String {
        format!("To accept that, add `unsafe: [{}]` to x-synod", self.name())
    }
}

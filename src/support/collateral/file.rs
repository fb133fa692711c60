//! Collateral on disk: one file, or a directory with a file for each platform. It may come from `dstack-simulator`,
//! from users of `synod verify`, or across an air gap. Each call reads the file again, so an operator only has to
//! replace it.

use crate::{CollateralError, Source, ca, facts::about, fmspc};
use futures_util::{FutureExt, future::BoxFuture};
use std::{
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
};
use synod_attest::{Endorsements, EndorsementsRefused, PlatformId, endorsements::ENDORSEMENTS_MAX};
use tokio::io::AsyncReadExt;

pub(crate) struct Files {
    path: PathBuf,
}

impl Files {
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
        }
    }

    fn file_of(&self, platform: PlatformId) -> PathBuf {
        self.path
            .join(format!("{}-{}.json", fmspc(platform), ca(platform)))
    }

    /// Replaces the platform's file atomically.
    pub(crate) fn save(
        &self,
        platform: PlatformId,
        collateral: &Endorsements,
    ) -> std::io::Result<()> {
        std::fs::create_dir_all(&self.path)?;
        let path = self.file_of(platform);
        let temporary = path.with_extension("new");
        let mut file = std::fs::File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(collateral)?)?;
        file.sync_all()?;
        std::fs::rename(temporary, path)
    }

    async fn look(&self, platform: PlatformId) -> Result<Endorsements, CollateralError> {
        let meta = tokio::fs::metadata(&self.path)
            .await
            .map_err(|why| unreachable(&self.path, &why))?;
        let in_directory = meta.is_dir();
        let path = match in_directory {
            true => self.file_of(platform),
            false => self.path.clone(),
        };
        let bytes = match read(&path).await {
            Err(why) if in_directory && why.kind() == ErrorKind::NotFound => {
                return Err(CollateralError::Unknown {
                    from: self.name(),
                    platform,
                    expected: format!("a file {}", path.display()),
                });
            }
            read => read.map_err(|why| unreachable(&path, &why))?,
        };
        let from = || path.display().to_string();
        let endorsements =
            parse(&bytes).map_err(|why| CollateralError::Refused { from: from(), why })?;
        about(platform, &endorsements, &from()).map(|_| endorsements)
    }
}

impl Source for Files {
    fn fetch(&self, platform: PlatformId) -> BoxFuture<'_, Result<Endorsements, CollateralError>> {
        self.look(platform).boxed()
    }

    fn name(&self) -> String {
        self.path.display().to_string()
    }
}

/// Decoding cannot change the signed texts: they are JSON strings, in which line endings are escaped.
fn parse(bytes: &[u8]) -> Result<Endorsements, EndorsementsRefused> {
    if bytes.len() > ENDORSEMENTS_MAX {
        return Err(EndorsementsRefused::TooLong(bytes.len()));
    }
    let text =
        synod_input::text(bytes).map_err(|why| EndorsementsRefused::Json(why.to_string()))?;
    let mut collateral = Endorsements::parse(&text)?;
    for hex in [
        &mut collateral.root_ca_crl,
        &mut collateral.pck_crl,
        &mut collateral.tcb_info_signature,
        &mut collateral.qe_identity_signature,
    ] {
        if hex.starts_with("0x") || hex.starts_with("0X") {
            hex.replace_range(..2, "");
        }
    }
    Ok(collateral)
}

/// Reads one byte more than the limit, so that [`parse`] can tell that the file is too large.
async fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    // Opening a pipe would block.
    if !tokio::fs::metadata(path).await?.is_file() {
        return Err(ErrorKind::InvalidInput.into());
    }
    let mut bytes = Vec::new();
    tokio::fs::File::open(path)
        .await?
        .take(ENDORSEMENTS_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .await?;
    Ok(bytes)
}

fn unreachable(path: &Path, why: &std::io::Error) -> CollateralError {
    let cause = match why.kind() {
        ErrorKind::InvalidInput => "neither a file nor a directory".to_owned(),

        _ => why.to_string(),
    };
    CollateralError::File {
        path: path.to_owned(),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        source,
        testing::{B0C06F, intel},
    };
    use synod_attest::PckCa;

    async fn fetch(path: &Path, platform: PlatformId) -> Result<Endorsements, CollateralError> {
        source(&crate::Place::File(path.to_owned()))
            .fetch(platform)
            .await
    }

    #[tokio::test]
    async fn a_file_is_read_anew_at_each_call() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.json");
        let why = fetch(&path, B0C06F).await.unwrap_err();
        assert!(matches!(why, CollateralError::File { .. }), "{why}");
        std::fs::write(&path, serde_json::to_string(&intel()).unwrap()).unwrap();
        assert_eq!(fetch(&path, B0C06F).await.unwrap(), intel());
        std::fs::write(&path, "{}").unwrap();
        let why = fetch(&path, B0C06F).await.unwrap_err();
        assert!(matches!(why, CollateralError::Refused { .. }), "{why}");
    }

    #[test]
    fn windows_encodings_and_hex_prefixes_leave_the_signed_texts_unchanged() {
        let mut wanted = intel();
        wanted.tcb_info.push_str("\r\n");
        let mut saved = wanted.clone();
        saved.pck_crl.insert_str(0, "0x");
        let json = serde_json::to_string_pretty(&saved).unwrap();
        let json = format!("\u{feff}{}", json.replace('\n', "\r\n"));
        let utf16: Vec<u8> = json.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(json.as_bytes()).as_ref(), Ok(&wanted));
        assert_eq!(parse(&utf16), Ok(wanted));
    }

    #[tokio::test]
    async fn file_for_another_platform_is_refused_with_both_fmspcs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.json");
        std::fs::write(&path, serde_json::to_string(&intel()).unwrap()).unwrap();
        let other = PlatformId {
            fmspc: [1; 6],
            ..B0C06F
        };
        let why = fetch(&path, other).await.unwrap_err().to_string();
        assert!(
            why.contains("FMSPC 010101010101, found FMSPC b0c06f000000"),
            "{why}"
        );
    }

    #[tokio::test]
    async fn a_directory_has_one_file_for_each_platform() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b0c06f000000-platform.json");
        std::fs::write(&path, serde_json::to_string(&intel()).unwrap()).unwrap();
        assert_eq!(fetch(dir.path(), B0C06F).await.unwrap(), intel());
        let other = PlatformId {
            ca: PckCa::Processor,
            ..B0C06F
        };
        let why = fetch(dir.path(), other).await.unwrap_err();
        assert!(matches!(why, CollateralError::Unknown { .. }), "{why}");
        assert!(
            why.to_string().contains("b0c06f000000-processor.json"),
            "{why}"
        );
    }

    #[tokio::test]
    async fn oversized_non_utf8_or_special_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.json");
        std::fs::write(&path, vec![b' '; ENDORSEMENTS_MAX * 4]).unwrap();
        let why = fetch(&path, B0C06F).await.unwrap_err();
        assert!(matches!(why, CollateralError::Refused { .. }), "{why}");
        std::fs::write(&path, [b'{', 0xff]).unwrap();
        let why = fetch(&path, B0C06F).await.unwrap_err().to_string();
        assert!(why.contains("not UTF-8"), "{why}");
        let socket = dir.path().join("s");
        let _held = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let why = fetch(&socket, B0C06F).await.unwrap_err().to_string();
        assert!(why.contains("neither a file nor a directory"), "{why}");
    }
}

//! Where `synod compose protect` keeps the secret of the variables and the key of the salts.

use super::{Options, local, whole};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::PathBuf;
use synod_attest::variables::HASHES_OPTION;
use synod_command::files::typed_path;
use synod_command::output;

/// The folder is beside the output, and Git ignores it. All outputs in one place share its secret and its key.
pub(super) const FOLDER: &str = "app-compose.files";
pub(super) const SECRET_FILE: &str = "variables.secret";

fn beside_output(options: &Options, name: &str) -> Result<PathBuf> {
    Ok(typed_path(options.out.as_ref().unwrap_or(&options.file))?.with_file_name(name))
}

/// Returns the path of the secret, and creates its folder.
pub(super) fn secret_file(options: &Options) -> Result<PathBuf> {
    let folder = beside_output(options, FOLDER)?;
    local::create_private_folder(&folder)?;
    Ok(folder.join(SECRET_FILE))
}

/// Moves a secret and a key from beside the output, where `git add .` would take them, into the folder. A secret stays if
/// the command line names one, because that may be this file.
pub(super) fn carry_over(options: &Options) -> Result<()> {
    let is_named = options
        .words
        .iter()
        .any(|it| it.starts_with(&format!("--{HASHES_OPTION}")));
    for name in [whole::SALT_KEY]
        .into_iter()
        .chain((!is_named).then_some(SECRET_FILE))
    {
        let old = beside_output(options, name)?;
        if !old.try_exists()? {
            continue;
        }
        let new = secret_file(options)?.with_file_name(name);
        let failed = || format!("cannot move {} to {}", old.display(), new.display());
        // A copy also works for a link, whose target may be relative.
        let text = fs::read_to_string(&old).with_context(failed)?;
        ensure!(
            !new.try_exists()?
                || fs::read_to_string(&new).with_context(failed)?.trim() == text.trim(),
            "{} and {} differ. Delete the one that the deployed application does not use",
            old.display(),
            new.display()
        );
        local::write_private(&new, &text)?;
        fs::remove_file(&old).with_context(failed)?;
        output::warn(&format!(
            "Moved {} to {}. Replace it if Git has it.",
            old.display(),
            new.display()
        ));
    }
    Ok(())
}

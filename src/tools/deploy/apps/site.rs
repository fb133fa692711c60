//! The deployment, as its applications see it.

use crate::file::{App, Spec};
use crate::journal::Folder;
use crate::options::Options;
use crate::release::Kms;
use anyhow::Result;
use sha2::{Digest, Sha256};
use std::path::PathBuf;
use synod_chain::Roots;
use synod_chain::operator::Ground;
use synod_wire::{Address, Hash};

/// What all applications of a run share.
pub(crate) struct Site<'a> {
    pub options: &'a Options<'a>,
    pub spec: &'a Spec,
    pub folder: &'a Folder,
    pub ground: &'a Ground,
    pub roots: &'a Roots,
    /// The KMS of `kms-contract`.
    pub kms: &'a Kms,
    pub owner: Address,
}

impl Site<'_> {
    /// A path that the deployment file names.
    pub(super) fn path(&self, text: &str) -> Result<PathBuf> {
        Ok(self
            .folder
            .base
            .join(synod_command::files::typed_path(text)?))
    }

    /// What to do after an application's step has failed or paused. That is `usually`, unless this run has rebuilt the cluster.
    pub(super) fn next_run(&self, usually: &'static str) -> &'static str {
        match self.options.restore {
            Some(_) => "The cluster is restored, so the next `synod deploy` needs no --restore",
            None if self.options.recovers => {
                "The cluster has recovered, so the next `synod deploy` needs no --recover"
            }
            None => usually,
        }
    }

    /// The public key of the root CA of an application's KMS.
    pub(super) fn kms_id<'a>(&'a self, app: &'a App) -> &'a [u8] {
        app.phala_kms_id.as_ref().unwrap_or(&self.kms.id)
    }

    pub(super) fn kms_root(&self, app: &App) -> Hash {
        Hash(Sha256::digest(self.kms_id(app)).into())
    }
}

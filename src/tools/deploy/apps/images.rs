//! Checks that an application's CVMs could pull the images of a new version.

use super::state::Application;
use crate::file::Kind;
use crate::registry::{self, Login};
use anyhow::Result;
use std::collections::BTreeSet;
use synod_compose::Yaml;
use synod_compose::variables::REGISTRY_LOGIN;

fn images(file: &Yaml) -> BTreeSet<&str> {
    let services = file.get("services").entries().iter();
    services.filter_map(|it| it.1.get("image").text()).collect()
}

impl Application<'_> {
    pub(super) async fn check_images(&self) -> Result<()> {
        // The guest pulls Synod's image and the engine's without a login. The simulator has both already.
        if self.spec.provider != Kind::Simulator {
            let outer = Yaml::parse(&self.release.yaml)?;
            registry::check(self.spec, images(&outer), None).await?;
        }
        let [user, password, registry] = REGISTRY_LOGIN.map(|it| self.draft.variable(it));
        let login = (!user.is_empty()).then_some(Login {
            registry,
            user,
            password,
        });
        registry::check(self.spec, images(&self.draft.application.file), login).await
    }
}

//! The option `rollback-tolerance`, which decides how many disks a cold start needs.

use super::Spec;

const ALL: u64 = u64::MAX;

impl Spec {
    /// How many disks may be stale, if the file says so.
    pub(crate) fn rollback_tolerance(&self) -> Option<u64> {
        let mut settings = self.settings.iter();
        let setting = settings.find(|it| it.name == "rollback-tolerance")?;
        // The only valid value that is no number is "all".
        Some(synod_input::integer(setting.value.to_string().trim_matches('"')).unwrap_or(ALL))
    }
}

/// Warns of a number that the cluster cannot meet. "all" asks for the owner on purpose.
pub(super) fn warning(spec: &Spec) -> Option<String> {
    let (stale, stale_max) = (spec.rollback_tolerance()?, spec.nodes.len() as u64 / 2);
    (stale > stale_max && stale != ALL).then(|| {
        format!(
            "rollback-tolerance is {stale}, but a cluster of this size tolerates at most {stale_max}. Each restart of \
             all nodes will need the owner to run `synod recover`. Lower it, or add nodes"
        )
    })
}

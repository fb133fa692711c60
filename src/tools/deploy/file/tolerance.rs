//! The option `rollback-tolerance`, which decides how many disks a cold start needs.

use super::Spec;
use super::section::{Section, Setting};

const KEY: &str = "rollback-tolerance";
const ALL: u64 = u64::MAX;

impl Spec {
    /// How many disks may be stale, if the file says so.
    pub(crate) fn rollback_tolerance(&self) -> Option<u64> {
        let mut settings = self.settings.iter();
        let setting = settings.find(|it| it.name == KEY)?;
        // The only valid value that is no number is "all".
        Some(synod_input::integer(setting.value.to_string().trim_matches('"')).unwrap_or(ALL))
    }
}

/// Reads the simulator's top-level key, which sets the node option. The template has no `[options]` table, because
/// scripts append their own, and TOML allows a table only once.
pub(super) fn read(top: &mut Section<'_>, spec: &mut Spec) {
    let Some(value) = top.optional(KEY, str::parse::<String>) else {
        return;
    };
    if spec.rollback_tolerance().is_some() {
        return top.report(KEY, "[options] sets it too. Remove one of the two");
    }
    spec.settings.push(Setting {
        line: top.line_of(KEY),
        is_policy: false,
        name: KEY.to_owned(),
        value: value.into(),
    });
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

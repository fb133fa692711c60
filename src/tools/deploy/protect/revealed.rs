//! Repeats the audit of the databases with the private files and variables, which only the owner can see.

use super::dotenv::Values;
use super::environment;
use super::notes::Notes;
use synod_compose::databases::{self, Findings};
use synod_compose::files::Files;
use synod_compose::logins::{self, View};
use synod_compose::{Application, Yaml};

pub(super) fn check(application: &Application, files: &Files, values: &Values, notes: &mut Notes) {
    let (mut file, mut findings) = (application.file.clone(), Findings::default());
    substitute(&mut file, values);
    let file = files.reveal(&file);
    databases::find(&file, &application.settings, &mut findings);
    notes.problems.extend(findings.faults);
    notes.problems.extend(logins::check(
        &file,
        &application.settings,
        &[],
        View::Revealed,
    ));
}

fn substitute(value: &mut Yaml, values: &Values) {
    match value {
        Yaml::Null => {}
        // A text that cannot be substituted has been reported.
        Yaml::Plain(text) | Yaml::Text(text) => {
            *text = environment::substitute(text, values).unwrap_or_default()
        }
        Yaml::List(items) => items.iter_mut().for_each(|it| substitute(it, values)),
        Yaml::Map(entries) => entries
            .iter_mut()
            .for_each(|it| substitute(&mut it.1, values)),
    }
}

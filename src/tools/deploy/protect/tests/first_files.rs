//! A volume gets the files of its local folder once.

use super::files::Project;
use super::*;
use std::os::unix::fs::PermissionsExt;

const MOUNT: &str = "volumes: ['./data:/files']";

fn deployed(project: &Project, text: &str) -> Yaml {
    Yaml::parse(&project.make(text).yaml).unwrap()
}

fn refusal(project: &Project, previous: &Yaml, text: &str) -> String {
    format!("{:#}", project.make_after(previous, text).err().unwrap())
}

#[test]
fn a_later_change_of_the_folder_is_refused_with_its_path() {
    for path in ["data/app.db-wal", "data/new/deep", "data/old"] {
        for first in [&[][..], &[("data/old", "1")]] {
            let (project, text) = (Project::new(first), file(MOUNT));
            let previous = deployed(&project, &text);
            project.write(path, "2");
            let why = refusal(&project, &previous, &text);
            assert!(why.contains(&path.replace("data", ".")), "{why}");
        }
    }
    let (project, text) = (Project::new(&[("data/run.sh", "")]), file(MOUNT));
    let previous = deployed(&project, &text);
    let executable = PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(project.path("data/run.sh"), executable).unwrap();
    assert!(refusal(&project, &previous, &text).contains(":ro"));
    let read_only = file("volumes: ['./data:/files:ro']");
    project.make_after(&previous, &read_only).unwrap();
}

#[test]
fn deleting_a_local_file_is_no_change() {
    let project = Project::new(&[("data/a", "1"), ("data/b", "2")]);
    let text = file(MOUNT);
    let first = project.make(&text);
    std::fs::remove_file(project.path("data/a")).unwrap();
    let previous = Yaml::parse(&first.yaml).unwrap();
    assert_eq!(
        project.make_after(&previous, &text).unwrap().json,
        first.json
    );
}

#[test]
fn a_volume_exists_even_after_it_has_left_the_file() {
    let project = Project::new(&[("data/a", "1")]);
    let both = file("volumes: ['./data:/files', './other:/data']");
    let previous = deployed(&project, &both);
    let without = project.make_after(&previous, &file("volumes: ['./other:/data']"));
    let previous = Yaml::parse(&without.unwrap().yaml).unwrap();
    project.write("data/a", "2");
    assert!(refusal(&project, &previous, &both).contains("./a"));
    // A new application starts with the folder as it is now.
    let previous = deployed(&project, &both);
    project.make_after(&previous, &both).unwrap();
}

#[test]
fn an_existing_volume_is_not_imported() {
    let (project, text) = (Project::new(&[]), file(MOUNT));
    let previous = deployed(&project, &text);
    project.write("data/photo", "old");
    let owner = format!("owner-access: full, owner-key: '0x{}'", "11".repeat(20));
    let importing = format!("{text}\nx-synod: {{{owner}, import: [./data]}}");
    assert!(refusal(&project, &previous, &importing).contains("synod app cp"));
}

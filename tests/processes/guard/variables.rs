//! Guard and the sidecar start only with the secret that their command line names.

use super::*;
use synod_attest::variables::{REFUSAL, SECRET_VARIABLE, hash};

const SECRET: &str = "a-secret-of-at-least-32-characters";

pub(super) async fn only_the_owners_variables_start_a_program(up: &Up) -> Result<()> {
    let hashes = format!("--variables-hashes={},{}", hash("another"), hash(SECRET));
    let app = Instance::new(up, 1, "variables")?.with(&[&hashes]);
    let cluster = std::fs::read_to_string(up.dir.path().join("guard.flags"))?;
    let program = [
        "sh",
        "-c",
        "echo visit >>visits; cat /proc/$PPID/environ >&2; env >&2",
    ];
    for secret in [None, Some(""), Some(&*SECRET.to_uppercase())] {
        let mut sidecar = Command::new(SYNOD);
        sidecar
            .args([
                "sidecar",
                "--listen=127.0.0.1:0",
                &hashes,
                "--dstack-socket",
            ])
            .arg(socket(up, 1));
        sidecar
            .args(cluster.split_whitespace())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let replicated = app.on_a_volume().command(&program);
        for (mut command, code) in [
            (app.command(&program), 125),
            (replicated, 125),
            (sidecar, 1),
        ] {
            let child = command
                .envs(secret.map(|it| (SECRET_VARIABLE, it)))
                .spawn()?;
            let refused = ended(child).await?.with(code).saying(REFUSAL);
            assert_eq!(refused.stderr.lines().count(), 1, "{}", refused.stderr);
        }
    }
    assert_eq!(app.visits(), 0);
    // A generated file starts the program through `guard as` if its service has a user.
    let user = rustix::process::geteuid().as_raw().to_string();
    let as_user = [&[SYNOD, "guard", "as", &user, "--"], &program[..]].concat();
    for words in [&program[..], &as_user] {
        // Like root in a container, guard lacks the capabilities that open every process.
        let mut confined = Command::new("setpriv");
        let is_root = rustix::process::geteuid().is_root();
        confined
            .args(is_root.then_some("--bounding-set=-all,+setuid,+setgid"))
            .arg(SYNOD);
        confined
            .args(app.command(words).as_std().get_args())
            .current_dir(&app.dir);
        let child = confined
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .env(SECRET_VARIABLE, SECRET)
            .spawn()?;
        let ran = ended(child).await?.with(0).saying("PATH=");
        assert!(!ran.stderr.contains(SECRET));
    }
    assert_eq!(app.visits(), 2);
    Ok(())
}

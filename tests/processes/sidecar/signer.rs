//! The TypeScript signer of `examples/signer`.

use super::*;
use std::io::Write;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/signer/signer.ts");

struct Signer {
    port: u16,
    _processes: (Child, Sidecar),
}

impl Signer {
    async fn start(up: &Up) -> Result<Self> {
        let (sidecar, port) = (Sidecar::start(up, &[]).await?, free_port());
        let flags = format!(
            "--dstack-socket agents/app1.sock --port {port} --sidecar http://127.0.0.1:{}",
            sidecar.port
        );
        let mut command = Command::new("node");
        command
            .arg(SOURCE)
            .args(flags.split(' '))
            .current_dir(up.dir.path());
        let _processes = (command.kill_on_drop(true).spawn()?, sidecar);
        let empty = eventually(WITHIN, "the signer", async || {
            send(port, Method::POST, "/sign", json!({})).await
        });
        assert_eq!(empty.await?.0, 400);
        Ok(Self { port, _processes })
    }

    async fn sign(&self, height: u64, message: &str) -> Result<(u16, Value)> {
        send(
            self.port,
            Method::POST,
            "/sign",
            json!({ "height": height, "message": message }),
        )
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn clones_sign_one_message_for_each_height() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with_flags(3, &["--apps", "1"])?;
    up.ready().await?;
    let mut prompt = up.child.stdin.as_ref().context("a pipe")?;
    let (mut one, other) = (Signer::start(&up).await?, Signer::start(&up).await?);
    for height in 1..=60 {
        if height % 20 == 10 {
            writeln!(prompt, "kill {0}\nstart {0}", height / 20 + 1)?;
        }
        let (a, b) = tokio::try_join!(one.sign(height, "A"), other.sign(height, "B"))?;
        assert_eq!((a.0.min(b.0), a.0.max(b.0)), (200, 409), "{a:?} {b:?}");
        if height % 5 == 0 {
            one = Signer::start(&up).await?;
        }
        assert_eq!(
            (one.sign(height, "A").await?, one.sign(height, "B").await?),
            (a, b)
        );
        assert_eq!(one.sign(height - 1, "C").await?.0, 409);
    }
    Ok(())
}

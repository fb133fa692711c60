//! Folders, addresses and errors. `tests/processes/deploy/s3.rs` uses a real S3 service.

mod providers;

use super::*;
use futures_util::stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

fn folder(dir: &tempfile::TempDir) -> Bucket {
    Bucket::open(
        &Location::Folder(dir.path().into()),
        None,
        &Roots::default(),
    )
    .unwrap()
}

fn chunks(bytes: &[u8]) -> Chunks<'_> {
    stream::iter(
        bytes
            .chunks(999_983)
            .map(|it| Ok(Bytes::copy_from_slice(it))),
    )
    .boxed()
}

#[tokio::test]
async fn objects_around_the_size_of_a_part_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = folder(&dir);
    for len in [1, PART_LEN, PART_LEN + 1] {
        let bytes = &b"0123456".repeat(len / 7 + 1)[..len];
        bucket.upload("a/b", chunks(bytes)).await.unwrap();
        let stored = bucket.download("a/b").await.unwrap();
        let stored: Vec<Bytes> = stored.try_collect().await.unwrap();
        assert!(stored.concat() == bytes, "{len}");
    }
}

#[tokio::test]
async fn a_failed_upload_leaves_no_object() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = folder(&dir);
    for len in [1, PART_LEN + 1] {
        let (bytes, failure) = (vec![0; len], stream::iter([Err(io::Error::other("cut"))]));
        let cut = chunks(&bytes).chain(failure).boxed();
        assert!(bucket.upload("a/b", cut).await.is_err());
        assert_eq!(bucket.list("a").count().await, 0);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_folder_that_goes_after_its_check_is_not_created_again() {
    let race = || {
        let dir = tempfile::tempdir().unwrap();
        let (path, away) = (dir.path().join("bucket"), dir.path().join("away"));
        std::fs::create_dir(&path).unwrap();
        let (folder, name) = (OpenFolder::new(&path, false).unwrap(), Path::from("a/b"));
        std::fs::rename(&path, &away).unwrap();
        folder.put(&name, "x".into()).unwrap();
        assert_eq!(std::fs::read(away.join("a/b")).unwrap(), b"x");
        std::fs::remove_dir_all(&away).unwrap();
        let why = folder.put(&name, "x".into()).unwrap_err().to_string();
        assert!(why.contains(path.to_str().unwrap()), "{why}");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    };
    tokio::task::spawn_blocking(race).await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_folder_that_has_gone_or_been_emptied_takes_no_object() {
    let dir = tempfile::tempdir().unwrap();
    let (path, away) = (dir.path().join("bucket"), dir.path().join("away"));
    let open = || Bucket::open(&Location::Folder(path.clone()), None, &Roots::default()).unwrap();
    let first = open().stop_if_emptied();
    first.put("a/b", "x".into()).await.unwrap();
    for bucket in [first, open().stop_if_emptied()] {
        std::fs::rename(&path, &away).unwrap();
        assert!(bucket.put("a/c", "x".into()).await.is_err());
        std::fs::create_dir(&path).unwrap();
        assert!(bucket.put("a/c", "x".into()).await.is_err());
        std::fs::rename(&away, &path).unwrap();
        bucket.put("a/~c", "x".into()).await.unwrap();
        assert_eq!(bucket.read("a/~c", 0..1).await.unwrap().unwrap(), "x");
    }
}

#[tokio::test]
async fn only_old_drafts_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let names = ["old#1", "new#1", "old", "old#x"];
    for name in names {
        let file = std::fs::File::create(dir.path().join(name)).unwrap();
        if name.starts_with("old") {
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
    }
    folder(&dir).remove_abandoned_uploads("").await.unwrap();
    let exists = names.map(|it| dir.path().join(it).exists());
    assert_eq!(exists, [false, true, true, true]);
}

#[test]
fn a_url_names_endpoint_bucket_prefix_and_region() {
    for (text, expected) in [
        (
            "https://s3.eu-west-1.amazonaws.com/b/",
            ["https://s3.eu-west-1.amazonaws.com", "b", "", "eu-west-1"],
        ),
        (
            "https://s3.my-firm.example:9000/b/c/d",
            ["https://s3.my-firm.example:9000", "b", "c/d", "us-east-1"],
        ),
        (
            "http://127.0.0.1:1/b?region=auto",
            ["http://127.0.0.1:1", "b", "", "auto"],
        ),
        (
            "https://b.s3.eu-west-1.amazonaws.com/c",
            ["https://b.s3.eu-west-1.amazonaws.com", "", "c", "eu-west-1"],
        ),
        (
            "https://a.s3.fr-par.my.example/b",
            ["https://a.s3.fr-par.my.example", "b", "", "us-east-1"],
        ),
        (
            "https://b.example?style=host&region=auto",
            ["https://b.example", "", "", "auto"],
        ),
    ] {
        let Ok(Location::S3(it)) = text.parse() else {
            panic!("{text}");
        };
        assert_eq!([it.endpoint, it.bucket, it.prefix, it.region], expected);
    }
    for text in [
        "",
        "s3://b",
        "http://s3.example/b",
        "https://s3.example",
        "https://s3.example/b//c",
        "https://s3.example/b?regoin=x",
        "https://id:secret@s3.example/b",
        "https://s3.example/b?style=dns",
        "https://s3.example/b?region=a&region=b",
    ] {
        assert!(text.parse::<Location>().is_err(), "{text}");
    }
}

#[test]
fn a_bucket_without_credentials_is_refused() {
    let location = "http://127.0.0.1:1/b".parse().unwrap();
    assert!(Bucket::open(&location, None, &Roots::default()).is_err());
}

/// The error of a listing, from a server that sends this status and body.
async fn listing_error(status: &'static str, body: String) -> String {
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let location = format!("http://{}/b", server.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut link, _) = server.accept().await.unwrap();
        assert!(link.read(&mut [0; 4_096]).await.unwrap() > 0);
        let len = body.len();
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: {len}\r\n\r\n{body}");
        let _ = link.write_all(response.as_bytes()).await;
    });
    let credentials = "THE-ID:THE-SECRET".parse().unwrap();
    let bucket = Bucket::open(
        &location.parse().unwrap(),
        Some(&credentials),
        &Roots::default(),
    );
    let listed = bucket.unwrap().list("a").try_next().await;
    listed.err().unwrap().to_string()
}

#[tokio::test]
async fn an_error_hides_the_credentials() {
    let why = listing_error("403 Forbidden", "<Key>THE-ID</Key>\n".repeat(99)).await;
    assert!(why.contains("403") && !why.contains("THE-"), "{why}");
    assert!(
        why.chars().count() <= ERROR_LEN_MAX && !why.contains('\n'),
        "{why}"
    );
}

#[tokio::test]
async fn a_huge_listing_is_not_read_into_memory() {
    let why = listing_error("200 OK", " ".repeat(5 << 20)).await;
    assert!(why.contains("length limit"), "{why}");
}

#[test]
fn a_host_without_a_scheme_is_refused_unless_the_folder_exists() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("s3.example/old")).unwrap();
    let check = |text: &str| text.parse::<Location>().unwrap().check_folder(dir.path());
    for text in [
        "s3.example/new",
        "b.example?style=host",
        "127.0.0.1/b",
        "https//s3.example/b",
    ] {
        assert!(check(text).is_err(), "{text}");
    }
    for text in [
        "s3.example/old",
        "./s3.example/new",
        "/s3.example",
        "../b",
        ".hidden",
        "a/b.c",
    ] {
        assert!(check(text).is_ok(), "{text}");
    }
}

#[test]
fn a_colon_in_a_secret_does_not_start_a_token() {
    let parsed: Credentials = "id:a:b".parse().unwrap();
    assert!(*parsed.secret == "a:b" && parsed.token.is_none());
    assert!("id:a:token=".parse::<Credentials>().is_err());
}

#[tokio::test]
async fn every_character_of_a_counter_name_is_listed_as_it_was_written() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = folder(&dir);
    bucket.put("aZ0._~-/pack", "x".into()).await.unwrap();
    assert!(
        dir.path().join("aZ0._%7E-/pack").exists(),
        "the released name"
    );
    let listed = bucket.list("aZ0._~-").try_next().await.unwrap();
    assert_eq!(listed.unwrap().name, "aZ0._~-/pack");
}

#[test]
fn the_url_of_an_object_keeps_its_region_and_style() {
    for (base, query) in [
        ("https://s3.example/b", ""),
        ("https://s3.example/b/p", "?region=auto"),
        ("https://b.s3.example", "?style=host"),
        ("https://b.s3.example/p", "?style=host&region=auto"),
    ] {
        let location: Location = format!("{base}{query}").parse().unwrap();
        let url = location.url_of("name");
        assert_eq!(url, format!("{base}/name{query}"));
        assert_eq!(Location::of_object(&url), Ok((location, "name".to_owned())));
    }
    assert!(Location::of_object("https://s3.example/b").is_err());
}

#[tokio::test]
async fn a_probe_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    assert!(folder(&dir).probe(7).await.unwrap().is_none());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

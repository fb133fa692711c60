//! Tests of the routes and files that provide collateral.

use super::{SEED, certificates, common_name, hardware, now, parsed};
use dstack_simulator::{
    InstanceConfig, Running, World, WorldSpec, hardware::Fault, instance_seed, serve,
};
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
};

/// An HTTP response.
struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Answer {
    async fn to(stream: impl AsyncRead + AsyncWrite, verb: &str, path: &str) -> Self {
        let mut stream = Box::pin(stream);
        let request = format!("{verb} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n");
        let body = answer.split_off(end.unwrap() + 4);
        let head = String::from_utf8(answer).unwrap();
        Self {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            head,
            body,
        }
    }

    fn header(&self, name: &str) -> &str {
        let line = self
            .head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        line.unwrap_or_else(|| panic!("no {name} in {}", self.head))
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

/// Percent-decodes like Python's `urllib.parse.unquote`, independently of the simulator's decoder.
fn unquoted(text: &str) -> String {
    let mut parts = text.split('%');
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |done, part| {
        let byte = u8::from_str_radix(&part[..2], 16).unwrap();
        done + &char::from(byte).to_string() + &part[2..]
    })
}

struct Place {
    world: Arc<World>,
    running: Running,
    _dir: tempfile::TempDir,
}

impl Place {
    async fn new(fault: Option<Fault>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let world = Arc::new(
            World::build(WorldSpec {
                fault,
                ..WorldSpec::new(SEED)
            })
            .unwrap(),
        );
        let config = InstanceConfig {
            http: Some("127.0.0.1:0".parse().unwrap()),
            tappd: Some(dir.path().join("tappd.sock")),
            ..InstanceConfig::new(dir.path().join("a.sock"), instance_seed(&SEED, 1))
        };
        Self {
            running: serve(world.clone(), vec![config]).await.unwrap(),
            world,
            _dir: dir,
        }
    }

    async fn over_socket(&self, verb: &str, path: &str) -> Answer {
        let socket = self.running.sockets().next().unwrap();
        Answer::to(UnixStream::connect(socket).await.unwrap(), verb, path).await
    }

    /// Sends a GET over the socket and over TCP, and asserts that the responses are equal.
    async fn get(&self, path: &str) -> Answer {
        let served = self.running.served().next().unwrap();
        let tcp = TcpStream::connect(served.http.unwrap()).await.unwrap();
        let tcp = Answer::to(tcp, "GET", path).await;
        let answer = self.over_socket("GET", path).await;
        assert_eq!((answer.status, &answer.body), (tcp.status, &tcp.body));
        answer
    }
}

#[tokio::test]
async fn pcs_routes_serve_the_same_collateral_as_the_library() {
    for fault in [None, Some(Fault::SwappedJson), Some(Fault::FmspcMismatch)] {
        let place = Place::new(fault).await;
        let collateral = place.world.signed_collateral(now());

        let tcb = place
            .get("/tdx/certification/v4/tcb?fmspc=FF53494D0001&update=standard")
            .await;
        assert_eq!(tcb.header("content-type"), "application/json");
        assert_eq!(tcb.text(), collateral.tcb_info_body());
        assert!(tcb.text().contains(&collateral.tcb_info), "to the byte");
        let chain = unquoted(tcb.header("tcb-info-issuer-chain"));
        assert_eq!(chain, collateral.tcb_info_issuer_chain);
        let body: Value = serde_json::from_str(tcb.text()).unwrap();
        let signature = hex::decode(body["signature"].as_str().unwrap()).unwrap();
        assert_eq!(signature, collateral.tcb_info_signature);
        assert!(body["tcbInfo"].is_object());

        let identity = place.get("/tdx/certification/v4/qe/identity").await;
        assert_eq!(identity.text(), collateral.qe_identity_body());
        let chain = unquoted(identity.header("sgx-enclave-identity-issuer-chain"));
        assert_eq!(chain, collateral.qe_identity_issuer_chain);
        let body: Value = serde_json::from_str(identity.text()).unwrap();
        assert!(body["enclaveIdentity"].is_object());

        let list = place
            .get("/sgx/certification/v4/pckcrl?ca=platform&encoding=der")
            .await;
        assert_eq!(list.header("content-type"), "application/pkix-crl");
        assert_eq!(list.body, collateral.pck_crl);
        let chain = unquoted(list.header("sgx-pck-crl-issuer-chain"));
        assert_eq!(chain, collateral.pck_crl_issuer_chain);
        let text = place.get("/sgx/certification/v4/pckcrl?ca=platform").await;
        assert_eq!(certificates(text.text()), [collateral.pck_crl]);

        let list = place.get("/sgx/certification/v4/rootcacrl").await;
        assert_eq!(hex::decode(list.text()).unwrap(), collateral.root_ca_crl);
    }
}

#[tokio::test]
async fn root_route_is_marked_as_simulated() {
    let place = Place::new(Some(Fault::ForeignRoot)).await;
    let root = place.get("/simulator/root").await;
    let body: Value = serde_json::from_str(root.text()).unwrap();
    assert_eq!(body["simulated"], "SIMULATED, NOT INTEL");
    let told = hex::encode(place.world.root_certificate_sha256());
    assert_eq!(body["certificate_sha256"], told);
    let der = hex::decode(body["certificate"].as_str().unwrap()).unwrap();
    assert_eq!(common_name(&parsed(&der)), "Simulator Root CA");
    assert_eq!(der, hardware().root_der(), "the honest one's");
    assert_ne!(place.world.hardware().root_der(), der);
}

#[tokio::test]
async fn unknown_values_get_404_and_malformed_ones_get_400() {
    let place = Place::new(None).await;
    let tcb = "/tdx/certification/v4/tcb";
    let crl = "/sgx/certification/v4/pckcrl";
    let identity = "/tdx/certification/v4/qe/identity";
    for (path, status, words) in [
        (format!("{tcb}?fmspc=B0C06F000000"), 404, "FF53494D0001"),
        (format!("{tcb}?fmspc=ff53494d0001"), 200, ""),
        (format!("{tcb}?fmspc=FF53494D00"), 400, "12 hex digits"),
        (tcb.to_owned(), 400, "12 hex digits"),
        (
            format!("{tcb}?fmspc=FF53494D0001&tcbEvaluationDataNumber=20"),
            200,
            "",
        ),
        (
            format!("{tcb}?fmspc=FF53494D0001&tcbEvaluationDataNumber=21"),
            404,
            "expected 20",
        ),
        (format!("{identity}?update=early"), 200, ""),
        (format!("{identity}?update=late"), 400, "standard or early"),
        (
            format!("{identity}?update=early&tcbEvaluationDataNumber=20"),
            400,
            "beside update",
        ),
        (
            format!("{crl}?ca=processor&encoding=der"),
            404,
            "expected platform",
        ),
        (format!("{crl}?ca=root"), 400, "platform or processor"),
        (crl.to_owned(), 400, "platform or processor"),
        (format!("{crl}?ca=platform&encoding=ber"), 400, "der or pem"),
        ("/tdx/certification/v3/tcb".to_owned(), 404, ""),
        ("/sgx/certification/v4/qe/identity".to_owned(), 404, ""),
    ] {
        let answer = place.get(&path).await;
        assert_eq!(answer.status, status, "{path}");
        assert!(answer.text().contains(words), "{path}: {}", answer.text());
    }
    let long = format!("{tcb}?fmspc={}", "z".repeat(4_000));
    assert!(place.get(&long).await.body.len() < 200);
    let posted = place.over_socket("POST", identity).await;
    assert_eq!(posted.status, 404);
    let head = place.over_socket("HEAD", identity).await;
    assert_eq!((head.status, head.body.len()), (200, 0));
    let served = place.running.served().next().unwrap();
    let tappd = UnixStream::connect(served.tappd.unwrap()).await.unwrap();
    assert_eq!(Answer::to(tappd, "GET", identity).await.status, 404);
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the binary and returns what it printed up to `ready`.
fn start(arguments: &[&str]) -> (Process, String) {
    use std::io::{BufRead as _, BufReader};
    let mut child = Command::new(env!("CARGO_BIN_EXE_dstack-simulator"))
        .args(arguments)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let stdout = BufReader::new(child.stdout.take().unwrap());
    let process = Process(child);
    let mut told = String::new();
    for line in stdout.lines() {
        let line = line.unwrap();
        if line == "ready" {
            return (process, told);
        }
        told = told + &line + "\n";
    }
    panic!("it ended before it was ready: {told}");
}

#[tokio::test]
async fn written_files_match_served_collateral_and_the_fault_is_printed() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().to_str().unwrap();
    let files = dir.path().join("new/collateral");
    let (process, told) = start(&[
        "--dir",
        place,
        "--seed",
        &"07".repeat(32),
        "--fault",
        "out-of-date",
        "--write-collateral",
        files.to_str().unwrap(),
    ]);
    let line = "FAULT             out-of-date: ";
    assert!(told.contains(line), "{told}");
    let root = hex::encode(hardware().root_sha256());
    assert!(
        told.contains(&format!("quote root hash   {root}\n")),
        "{told}"
    );

    let read = |name: &str| fs::read(files.join(name)).unwrap();
    let get = async |path: &str| {
        let socket = Path::new(place).join("node1.sock");
        let stream = UnixStream::connect(socket).await.unwrap();
        Answer::to(stream, "GET", path).await.body
    };
    assert_eq!(
        read("tcb_info.json"),
        get("/tdx/certification/v4/tcb?fmspc=FF53494D0001").await
    );
    assert_eq!(
        read("qe_identity.json"),
        get("/tdx/certification/v4/qe/identity").await
    );
    assert_eq!(
        read("pck.crl"),
        get("/sgx/certification/v4/pckcrl?ca=platform&encoding=der").await
    );
    assert_eq!(
        hex::encode(read("root.crl")).into_bytes(),
        get("/sgx/certification/v4/rootcacrl").await
    );
    assert_eq!(read("root-ca.der"), hardware().root_der());
    let world = World::build(WorldSpec {
        fault: Some(Fault::OutOfDate),
        ..WorldSpec::new(SEED)
    })
    .unwrap();
    assert_eq!(
        read("collateral.json"),
        world.collateral(now()).into_bytes()
    );
    assert_eq!(read("collateral.json"), read("ff53494d0001-platform.json"));
    drop(process);
}

#[test]
fn unknown_fault_exits_with_the_list_of_faults() {
    let output = Command::new(env!("CARGO_BIN_EXE_dstack-simulator"))
        .args(["--fault", "debug"])
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(
        errors.contains("--fault") && errors.contains("debug-td,"),
        "{errors}"
    );
}

#[tokio::test]
async fn a_tcb_update_is_served_as_early_until_it_is_rolled_out() {
    let place = Place::new(None).await;
    let numbers = async |query: &str| {
        let mut numbers = Vec::new();
        for (route, object) in [
            ("tcb?fmspc=FF53494D0001&", "tcbInfo"),
            ("qe/identity?", "enclaveIdentity"),
        ] {
            let path = format!("/tdx/certification/v4/{route}{query}");
            let body: Value = serde_json::from_str(place.get(&path).await.text()).unwrap();
            numbers.push(body[object]["tcbEvaluationDataNumber"].clone());
        }
        numbers
    };
    assert_eq!(numbers("update=early").await, [20, 20]);
    place.world.announce_tcb_update(now());
    assert_eq!(numbers("update=early").await, [21, 21]);
    assert_eq!(numbers("tcbEvaluationDataNumber=21").await, [21, 21]);
    assert_eq!(numbers("update=standard").await, [20, 20]);
    assert_eq!(numbers("").await, [20, 20]);
    place.world.roll_out_tcb_update(0);
    assert_eq!(numbers("").await, [21, 21]);
}

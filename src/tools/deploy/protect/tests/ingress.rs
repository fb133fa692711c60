//! A custom domain through dstack-ingress.

use super::files::Project;
use super::whole::inner;

const APPLICATION: &str = "
services:
  front:
    image: ghcr.io/dstack-tee/dstack-ingress:2.9
    restart: unless-stopped
    ports: ['443:443']
    environment:
      - DOMAIN=${DOMAIN}
      - TARGET_ENDPOINT=web:80
      - GATEWAY_DOMAIN=gateway.${DSTACK_GATEWAY_DOMAIN}
      - CLOUDFLARE_API_TOKEN=${TOKEN}
      - SET_CAA=true
    volumes:
      - certificates:/etc/letsencrypt
      - evidence:/evidences
      - /var/run/tappd.sock:/var/run/tappd.sock
      - /var/run/dstack.sock:/var/run/dstack.sock
  web:
    image: nginx
    volumes: ['evidence:/evidences:ro']
volumes: {certificates: null, evidence: null}
";

fn project() -> Project {
    Project::new(&[
        (".env", "DOMAIN=shop.example\nTOKEN=tulip\nMODE=tls-alpn-01"),
        ("front.env", "CHALLENGE_TYPE=tls-alpn-01"),
    ])
}

#[test]
fn the_ingress_gets_both_sockets_and_a_plain_port() {
    let made = project().make(APPLICATION);
    let application = inner(&made);
    assert!(application.settings.tls.is_empty());
    assert_eq!(application.guest_paths[0].path, "/var/run/tappd.sock");
    let mut warnings = made.warnings.iter();
    assert!(warnings.any(|it| it.starts_with("front") && it.contains("guard's keys")));
    assert!(!made.yaml.contains("tulip"));
    assert_eq!(made.whole.unwrap().domains[&443], ["shop.example"]);
}

#[test]
fn an_ingress_whose_domain_would_break_is_refused() {
    let local = "x-synod: {volumes: {certificates: local}}\nservices:";
    for (old, new, word) in [
        ("SET_CAA=true", "CHALLENGE_TYPE=tls-alpn-01", "one copy"),
        ("SET_CAA=true", "CHALLENGE_TYPE=${MODE}", "one copy"),
        ("restart: unless-stopped", "env_file: front.env", "one copy"),
        (":/etc/letsencrypt", ":/other", "new certificate"),
        ("services:", local, "new certificate"),
        ("ingress:2.9", "ingress:2.7", "Use version 2.9"),
        ("443:443", "8443:443", "443:443"),
        ("SET_CAA=true", "PORT=8443", "8443:8443"),
        ("services:", "x-synod: {tls: [443]}\nservices:", "`tls`"),
    ] {
        let error = project().refusal(&APPLICATION.replace(old, new));
        assert!(error.contains(word), "{new}: {error}");
    }
}

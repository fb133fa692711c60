//! dstack OS images with known flaws that a host can exploit.

pub(crate) const DEVELOPMENT: &str =
    "This is a development image, which lets its host log in. Use a production image.";
const PARTITIONS: &str = "acts on disk partitions that the host adds (GHSA-c79w-3x5w-gmm5)";
const VARIABLES: &str =
    "can reveal a container's variables, such as the API token, through its log viewer";

/// The hash, version and flaw of production images. Other builds of these versions have other hashes.
#[rustfmt::skip]
const UNSAFE: [(&str, &str, &str); 4] = [
    ("6427f4f5ded88b72d326bd973e581c1689c5080c6444a0cf90fec7d9e4c8b92a", "0.5.8", VARIABLES),
    ("bd369a8c2f9edb2b52dad48ac8e0b32dde5f1337c423a506b48d07403a7d8033", "0.5.9", VARIABLES),
    ("8409e2a24ea8325f3ea45d7c50622c952a8a4a961ffc139f5d9a81c4e47bd744", "0.6.0", PARTITIONS),
    ("ec43cb8c5e04b6bb6c53b33b16076a01d83d01f7f4b703f2f78a0d947d6247e6", "0.6.1", PARTITIONS),
];

/// A warning, if the image is known to be unsafe.
pub fn advisory(image_hash: &[u8; 32]) -> Option<String> {
    if synod_attest::is_development_image(image_hash) {
        return Some(DEVELOPMENT.to_owned());
    }
    let (_, version, flaw) = UNSAFE
        .iter()
        .find(|(hash, ..)| *hash == hex::encode(image_hash))?;
    Some(format!(
        "This image is dstack {version}, which {flaw}. Use 0.6.5 or later."
    ))
}

/// The comment above a suggested policy that allows an image. Synod has no list of safe images.
pub(crate) fn caveat(claimed_hash: Option<[u8; 32]>) -> String {
    let unknown = "Synod does not know this OS image. It may be a development image, which lets its host log in.\n\
        # Compare it with a production release of dstack before you allow it.";
    let known = claimed_hash.as_ref().and_then(advisory);
    format!("# {}\n", known.as_deref().unwrap_or(unknown))
}

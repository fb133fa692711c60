//! Parses the KMS keys that people copy from `kmsInfo()` of dstack's KMS contract.

use synod_wire::SessionPublic;

/// The compressed form of a secp256k1 public key given as SEC1 (33 or 65 bytes) or as x ‖ y (64 bytes).
pub fn compressed(key: &[u8]) -> Result<[u8; 33], BadKmsKey> {
    let (x, y, y_odd) = match (key.len(), key) {
        (33, [tag @ (2 | 3), x @ ..]) => (x, None, *tag == 3),
        (65, [4, xy @ ..]) | (64, xy) => (&xy[..32], Some(&xy[32..]), xy[63] % 2 == 1),
        (33 | 65, _) => return Err(BadKmsKey::NotOnCurve),
        (found, _) => return Err(BadKmsKey::Length(found)),
    };
    let x: [u8; 32] = x.try_into().map_err(|_| BadKmsKey::NotOnCurve)?;
    let point = SessionPublic::from_x(x, y_odd).and_then(|key| key.uncompressed());
    if !point.is_ok_and(|xy| y.is_none_or(|y| y == &xy[32..])) {
        return Err(BadKmsKey::NotOnCurve);
    }
    let mut compressed = [2 + u8::from(y_odd); 33];
    compressed[1..].copy_from_slice(&x);
    Ok(compressed)
}

/// Why bytes or a text name no KMS root.
#[derive(Debug, thiserror::Error)]
pub enum BadKmsKey {
    #[error("{0} bytes is neither an address (20 bytes) nor a public key (33, 64 or 65 bytes)")]
    Length(usize),
    #[error("this is not a secp256k1 public key. Copy k256Pubkey from kmsInfo() again")]
    NotOnCurve,
    #[cfg(feature = "operator")]
    #[error(transparent)]
    Address(#[from] synod_chain::operator::BadAccount),
}

/// The KMS root as the membership contract stores it, from its address or its public key.
#[cfg(feature = "operator")]
pub fn root_address(text: &str) -> Result<synod_wire::Address, BadKmsKey> {
    match crate::parse::typed_hex(text).ok() {
        Some(key) if key.len() != 20 => synod_attest::keychain::address_of(&compressed(&key)?)
            .map(synod_wire::Address)
            .ok_or(BadKmsKey::NotOnCurve),
        Some(_) | None => Ok(synod_chain::operator::account(synod_input::value(text))?),
    }
}

#[cfg(all(test, feature = "operator"))]
mod tests {
    use super::*;

    /// The generator of secp256k1 (SEC 2), which is the public key of the private key 1.
    const X: &str = "79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    const Y: &str = "483ada7726a3c4655da4fbfc0e1108a8fd17b448a68554199c47d08ffb10d4b8";
    const ADDRESS: &str = "0x7E5F4552091A69125d5DfCb7b8C2659029395Bdf";

    #[test]
    fn every_form_of_a_key_gives_its_address() {
        let expected = root_address(ADDRESS).expect("an address");
        for form in [
            format!("02{X}"),
            format!("0x02{X}\n"),
            format!("0x04{X}{Y}").to_uppercase(),
            format!("{X}{Y}"),
        ] {
            assert_eq!(root_address(&form).ok(), Some(expected), "{form}");
        }
        let negated = root_address(&format!("03{X}")).expect("a key");
        assert_ne!(negated, expected);
    }

    #[test]
    fn a_mistyped_root_is_rejected() {
        for bad in [
            format!("04{X}{}", Y.replacen('4', "5", 1)),
            format!("05{X}"),
            format!("06{X}{Y}"),
            format!("02{}", "00".repeat(32)),
            X.to_owned(),
            ADDRESS.replacen('E', "e", 1),
            "0x".to_owned(),
            "kms".to_owned(),
        ] {
            assert!(root_address(&bad).is_err(), "{bad}");
        }
    }
}

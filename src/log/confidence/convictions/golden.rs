//! The bytes of a stored conviction, compared with those of release 0.4.0.

use super::*;

#[test]
fn a_conviction_keeps_its_bytes() {
    // The proof is the body of a released request, after 8 bytes of header.
    let mut lines = include_str!("../../../../tests/compat/bytes-0.3.0.txt").lines();
    let hex = lines
        .find_map(|it| it.strip_prefix("level3-request accuse "))
        .unwrap();
    let byte = |at: usize| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap();
    let proof = Vec::from_iter((8..hex.len() / 2).map(byte));
    let conviction = Conviction {
        proof: postcard::from_bytes(&proof).unwrap(),
        registration: Registration {
            token: Token(1),
            incarnation: Incarnation(2),
            session: SessionPublic([3; 33]),
            wallet: Address([4; 20]),
            block: 5,
        },
    };
    let released = [&proof[..], &[1, 2, 33], &[3; 33], &[4; 20], &[5]].concat();
    assert_eq!(postcard::to_stdvec(&conviction).unwrap(), released);
}

//! An encrypted backup file. Reading takes bounded memory and yields only text that was encrypted under the key. A file
//! that decrypts also passes the check that needs no key. Taken as plain text, the input survives a round trip.

#![no_main]

use libfuzzer_sys::fuzz_target;
use std::io::{self, ErrorKind, Read, Write};
use synod_agent::KeyEpoch;
use synod_fuzz::{memory::bounded, sample::CLUSTER, seed};
use synod_node::backup::{Decryptor, Encryptor, Header, Key, check_framing};
use synod_wire::Hash;

const SECRET: [u8; 32] = [7; 32];
const TEXT: &[u8] = b"the content of a backup";

fn encrypt(text: &[u8]) -> io::Result<Vec<u8>> {
    let header = Header::new(2, CLUSTER, Hash([2; 32]), 77, 0);
    let mut file = Encryptor::new(
        &Key::new(&SECRET, KeyEpoch::V1 { root: 1, app: 0 }),
        header,
        Vec::new(),
    )?;
    file.write_all(text)?;
    file.finish()
}

fn decrypt(mut file: &[u8], text: &mut Vec<u8>) -> io::Result<Header> {
    let header = Header::read(&mut file)?;
    Decryptor::new(&Key::new(&SECRET, header.key_epoch()), &header, file)?.read_to_end(text)?;
    Ok(header)
}

fn accepts(input: &[u8]) -> bool {
    let mut text = Vec::new();
    encrypt(input)
        .and_then(|file| decrypt(&file, &mut text))
        .expect("a new file decrypts");
    assert_eq!(std::mem::take(&mut text), input);

    let framed = bounded(input, || check_framing(&mut &*input));
    let decrypted = bounded(input, || decrypt(input, &mut text));
    for result in [&framed, &decrypted] {
        match result {
            Ok(header) => assert!(input.starts_with(&header.to_bytes())),
            Err(why) => assert_eq!(why.kind(), ErrorKind::InvalidData, "{why}"),
        }
    }
    match decrypted {
        Ok(_) => assert!(framed.is_ok() && text == TEXT),
        Err(_) => assert!(text.is_empty()),
    }
    decrypted.is_ok()
}

fn seeds() -> [Vec<u8>; 1] {
    [encrypt(TEXT).expect("writing to memory does not fail")]
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});

//! The encodings that several kinds of operation share.

use synod_wire::Address;
use synod_wire::bytes::{BadBytes, Reader, Writer};

pub(super) fn unknown(field: &'static str, found: u8) -> BadBytes {
    let found = found.into();
    BadBytes::Value { field, found }
}

pub(super) fn write_len(out: Writer, len: usize) -> Writer {
    let len = u32::try_from(len).expect("entries and receipts are far below 4 GiB");
    out.fixed(&len.to_be_bytes())
}

pub(super) fn write_bytes(out: Writer, bytes: &[u8]) -> Writer {
    write_len(out, bytes.len()).fixed(bytes)
}

pub(super) fn read_bytes(input: &mut Reader, field: &'static str) -> Result<Vec<u8>, BadBytes> {
    let len = u32::from_be_bytes(input.fixed(field)?);
    Ok(input.take(field, len as usize)?.to_vec())
}

pub(super) fn read_text(input: &mut Reader, field: &'static str) -> Result<String, BadBytes> {
    String::from_utf8(read_bytes(input, field)?).map_err(|_| BadBytes::Text { field })
}

/// A flag and 20 bytes, so that the later fields have fixed offsets.
pub(super) fn write_app(out: Writer, app: Option<Address>) -> Writer {
    out.u8(app.is_some().into())
        .fixed(&app.unwrap_or_default().0)
}

pub(super) fn read_app(input: &mut Reader) -> Result<Option<Address>, BadBytes> {
    let (is_some, app) = (input.flag("app")?, input.address("app")?);
    match is_some || app == Address::default() {
        true => Ok(is_some.then_some(app)),
        false => Err(unknown("app", 0)),
    }
}

//! `measurement.tdx.cbor`, the file in a dstack image that says which register values booting the image produces.
//!
//! Version 3 holds the digest of the kernel command line. Version 4, used by dstack 0.6, holds its text.

use crate::parse::event_log::{self, extend};
use crate::parse::image::Measured;
use crate::text::{one_of, printable};
use minicbor::Decoder;
use sha2::{Digest, Sha384};

/// Most entries in one CBOR map.
const ENTRIES_MAX: u64 = 64;
/// The kernel's limit, in bytes.
const CMDLINE_MAX: usize = 2_048;
/// Without this parameter the measurements would not cover the root file system.
const ROOTFS_HASH: &str = "dstack.rootfs_hash=";
/// The firmware appends this to the command line before measuring it.
const CMDLINE_SUFFIX: &str = " initrd=initrd";

/// The digests that booting an image measures.
pub(crate) struct Image {
    cmdline: [u8; 48],
    initrd: [u8; 48],
    kernel: [u8; 48],
    /// QEMU adds the firmware's pages in one pass or in two. `vm_config` does not reliably say which.
    mrtds: Vec<[u8; 48]>,
}

#[derive(Default)]
struct Fields<'b> {
    version: Option<u32>,
    cmdline: Option<&'b str>,
    cmdline_sha384: Option<[u8; 48]>,
    initrd: Option<[u8; 48]>,
    kernel: Option<[u8; 48]>,
    single_pass: Option<[u8; 48]>,
    two_pass: Option<[u8; 48]>,
}

impl Image {
    pub(crate) fn decode(cbor: &[u8]) -> Result<Self, String> {
        let mut fields = Fields::default();
        let mut decoder = Decoder::new(cbor);
        let read = fields.read(&mut decoder);
        // An unknown version may also have another layout, and is the more useful error.
        if let Some(other) = fields.version.filter(|version| !matches!(version, 3 | 4)) {
            return Err(format!(
                "its measurement has version {other}; versions 3 and 4 are supported"
            ));
        }
        read.map_err(|error| printable(&format!("its measurement is malformed CBOR: {error}")))?;
        if decoder.position() != cbor.len() {
            return Err("its measurement has trailing bytes".to_owned());
        }
        let missing = |field| format!("its measurement has no {field}");
        let cmdline = match fields.version {
            None => return Err(missing("version; versions 3 and 4 are supported")),
            Some(3) => fields
                .cmdline_sha384
                .ok_or_else(|| missing("image.cmdline_sha384"))?,
            Some(_) => cmdline_digest(fields.cmdline.ok_or_else(|| missing("image.cmdline"))?)?,
        };
        let mrtds = [fields.single_pass, fields.two_pass];
        Ok(Self {
            cmdline,
            initrd: fields
                .initrd
                .ok_or_else(|| missing("image.initrd_sha384"))?,
            kernel: fields
                .kernel
                .ok_or_else(|| missing("image.kernel_authenticode"))?,
            mrtds: mrtds.into_iter().flatten().collect(),
        })
    }

    /// The registers of a guest that booted this image, for each MRTD.
    pub(crate) fn measurements(&self) -> Vec<Measured> {
        let measured = |mrtd: &[u8; 48]| Measured {
            mrtd: *mrtd,
            rtmr0: None,
            rtmr1: self.rtmr1(),
            rtmr2: self.rtmr2(),
        };
        self.mrtds.iter().map(measured).collect()
    }

    /// Checks that a guest booted this image. The event log only helps to name the field that differs.
    pub(crate) fn check(&self, booted: &Measured, event_log: &str) -> Result<(), String> {
        if !self.mrtds.contains(&booted.mrtd) {
            let known = one_of(self.mrtds.iter().map(hex::encode));
            return Err(format!("its tdvf.mrtd gives {known} as MRTD"));
        }
        if booted.rtmr1 != self.rtmr1() {
            let rtmr1 = hex::encode(self.rtmr1());
            return Err(format!(
                "its image.kernel_authenticode gives {rtmr1} as RTMR1"
            ));
        }
        if booted.rtmr2 != self.rtmr2() {
            let field = match event_log::first_digest(event_log, 2) {
                Some(logged) if logged == self.cmdline => "image.initrd_sha384",
                Some(_) => "image.cmdline",
                None => "command line or initrd",
            };
            let rtmr2 = hex::encode(self.rtmr2());
            return Err(format!("its {field} gives {rtmr2} as RTMR2"));
        }
        Ok(())
    }

    fn rtmr1(&self) -> [u8; 48] {
        replay(&[
            self.kernel,
            event(b"Calling EFI Application from Boot Option"),
            event(&[0; 4]),
            event(b"Exit Boot Services Invocation"),
            event(b"Exit Boot Services Returned with Success"),
        ])
    }

    fn rtmr2(&self) -> [u8; 48] {
        replay(&[self.cmdline, self.initrd])
    }
}

/// SHA-384 of the command line as the firmware passes it to the kernel: UTF-16LE with a terminating NUL.
fn cmdline_digest(cmdline: &str) -> Result<[u8; 48], String> {
    if cmdline.len() > CMDLINE_MAX {
        return Err(format!(
            "its image.cmdline has {} bytes; the limit is {CMDLINE_MAX}",
            cmdline.len()
        ));
    }
    let mut parameters = cmdline.split_ascii_whitespace();
    if !parameters.any(|it| {
        it.strip_prefix(ROOTFS_HASH)
            .is_some_and(|hash| !hash.is_empty())
    }) {
        return Err("its image.cmdline has no dstack.rootfs_hash".to_owned());
    }
    let units = cmdline.encode_utf16().chain(CMDLINE_SUFFIX.encode_utf16());
    let bytes: Vec<u8> = units.chain([0]).flat_map(u16::to_le_bytes).collect();
    Ok(event(&bytes))
}

impl<'b> Fields<'b> {
    fn read(&mut self, from: &mut Decoder<'b>) -> Result<(), minicbor::decode::Error> {
        entries(from, |key, from| match key {
            "version" => once(&mut self.version, from.u32()?),
            "image" => entries(from, |key, from| match key {
                "cmdline" => once(&mut self.cmdline, from.str()?),
                "cmdline_sha384" => once(&mut self.cmdline_sha384, digest(from)?),
                "initrd_sha384" => once(&mut self.initrd, digest(from)?),
                "kernel_authenticode" => once(&mut self.kernel, digest(from)?),
                _ => from.skip(),
            }),
            "tdvf" => entries(from, |key, from| match key {
                "mrtd" => entries(from, |key, from| match key {
                    "single_pass" => once(&mut self.single_pass, digest(from)?),
                    "two_pass" => once(&mut self.two_pass, digest(from)?),
                    _ => from.skip(),
                }),
                _ => from.skip(),
            }),
            _ => from.skip(),
        })
    }
}

fn event(data: &[u8]) -> [u8; 48] {
    Sha384::digest(data).into()
}

fn replay(digests: &[[u8; 48]]) -> [u8; 48] {
    digests
        .iter()
        .fold([0; 48], |register, digest| extend(&register, digest))
}

/// Reads a map of definite length with text keys.
fn entries<'b>(
    from: &mut Decoder<'b>,
    mut entry: impl FnMut(&'b str, &mut Decoder<'b>) -> Result<(), minicbor::decode::Error>,
) -> Result<(), minicbor::decode::Error> {
    let count = from
        .map()?
        .filter(|count| *count <= ENTRIES_MAX)
        .ok_or_else(|| minicbor::decode::Error::message("a map is too long or has no length"))?;
    for _ in 0..count {
        let key = from.str()?;
        entry(key, from)?;
    }
    Ok(())
}

fn once<T>(place: &mut Option<T>, value: T) -> Result<(), minicbor::decode::Error> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(minicbor::decode::Error::message("duplicate key")),
    }
}

fn digest(from: &mut Decoder<'_>) -> Result<[u8; 48], minicbor::decode::Error> {
    from.bytes()?
        .try_into()
        .map_err(|_| minicbor::decode::Error::message("a digest is not 48 bytes long"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(version: u32, cmdline: &str) -> Vec<u8> {
        let mut cbor = minicbor::Encoder::new(Vec::new());
        cbor.map(2).unwrap().str("version").unwrap();
        cbor.u32(version).unwrap().str("image").unwrap();
        cbor.map(3).unwrap().str("cmdline").unwrap();
        cbor.str(cmdline).unwrap();
        for name in ["kernel_authenticode", "initrd_sha384"] {
            cbor.str(name).unwrap().bytes(&[7; 48]).unwrap();
        }
        cbor.into_writer()
    }

    fn error(cbor: &[u8]) -> String {
        Image::decode(cbor).err().expect("an error")
    }

    #[test]
    fn truncated_or_extended_cbor_is_rejected() {
        let good = file(4, "dstack.rootfs_hash=00");
        assert_eq!(Image::decode(&good).unwrap().kernel, [7; 48]);
        for end in 0..good.len() {
            assert!(Image::decode(&good[..end]).is_err(), "{end}");
        }
        assert!(error(&[&good[..], &[0]].concat()).contains("trailing"));
        let indefinite = [&[0xBF], &good[1..]].concat();
        assert!(error(&indefinite).contains("malformed"));
    }

    #[test]
    fn each_version_needs_its_own_command_line_field() {
        let cmdline = "dstack.rootfs_hash=00";
        assert!(error(&file(3, cmdline)).contains("cmdline_sha384"));
        for version in [0, 2, 5] {
            assert!(error(&file(version, cmdline)).contains("versions 3 and 4"));
        }
    }

    #[test]
    fn a_command_line_is_bounded_and_names_the_root_file_system() {
        for bad in ["", "dstack.rootfs_hash=", "x=dstack.rootfs_hash=00"] {
            assert!(error(&file(4, bad)).contains("rootfs_hash"), "{bad}");
        }
        let longest = format!("{ROOTFS_HASH:0<CMDLINE_MAX$}");
        assert!(Image::decode(&file(4, &longest)).is_ok());
        assert!(error(&file(4, &format!("{longest}0"))).contains("2048"));
    }
}

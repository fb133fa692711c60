//! Simulated TDX certificates, collateral and quotes, under a root named NOT INTEL.
//!
//! The output depends only on a seed, a platform and a time. Defects come from a specification or a [`Fault`], and are
//! signed like everything else. Tests that need a corrupted signature flip bits afterwards. This module shares no code
//! with the verifier that checks its output.
//!
//! ```
//! use dstack_simulator::hardware::{CollateralSpec, Hardware, QuoteForm, TdReport};
//! let now = 1_771_500_000;
//! let hardware = Hardware::new(&[7; 32])?;
//! let quote = hardware.quote(QuoteForm::V4, &TdReport { report_data: [0x42; 64], ..TdReport::default() });
//! let collateral = hardware.collateral(&CollateralSpec::of_week(hardware.platform(), now))?;
//! println!("{} {} {}", hex::encode(hardware.root_sha256()), hex::encode(quote), collateral.to_json());
//! # Ok::<(), rcgen::Error>(())
//! ```

mod certificates;
mod collateral;
mod fault;
mod quote;

pub use certificates::{Certificate, FMSPC, Hardware, PckCa, PlatformSpec};
pub use collateral::{
    Collateral, CollateralSpec, Crl, CrlSigner, ISSUED_EVERY_S, ModuleIdentity, ModuleLevel,
    QeIdentity, QeLevel, TcbInfo, TcbLevel, TcbStatus, VALID_S, Window,
};
pub use fault::{Fault, Part, UnknownFault};
pub use quote::{QuoteForm, TdReport, mr_td};
pub(crate) use quote::{mr_config_id, mr_config_id_v2, mr_config_id_v3};

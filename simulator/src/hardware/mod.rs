//! Everything that a maker of TDX hardware would make: certificates, collateral and quotes, under a root that calls itself
//! NOT INTEL.
//!
//! Rule: all of it follows from a seed, a platform and a time, byte for byte, and every signature in it holds. What a
//! verifier has to refuse is made on purpose, by a specification or by the name of a [`Fault`], and signed as correctly as
//! the rest; flipping bits afterwards is the business of tests. It knows no verifier: its meaning is checked by one that
//! shares no line with it.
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

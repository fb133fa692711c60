//! `GetQuote` and `Attest`.
//!
//! Report data is padded on the right with zeros, not hashed, and is returned so that the client can check it. Quotes
//! are made one at a time, because the real TDX driver does not take concurrent calls.

use super::messages::{AttestResponse, GetQuoteResponse, RawQuoteArgs};
use crate::instance::Instance;

/// Returns a quote and its event log.
pub(super) async fn get_quote(
    instance: &Instance,
    args: &RawQuoteArgs,
) -> Result<GetQuoteResponse, String> {
    let report_data = padded(&args.report_data)?;
    instance.turn().await?;
    Ok(GetQuoteResponse {
        quote: instance.quote(&report_data),
        event_log: instance.event_log(),
        report_data: report_data.to_vec(),
        vm_config: instance.vm_config(),
    })
}

/// Returns a quote and its event log as one encoded attestation.
pub(super) async fn attest(
    instance: &Instance,
    args: &RawQuoteArgs,
) -> Result<AttestResponse, String> {
    let report_data = padded(&args.report_data)?;
    instance.turn().await?;
    Ok(AttestResponse {
        attestation: super::attestation::v1(instance, &report_data),
    })
}

fn padded(data: &[u8]) -> Result<[u8; 64], String> {
    let mut padded = [0; 64];
    let (start, _) = padded
        .split_at_mut_checked(data.len())
        .ok_or("Report data is too long")?;
    start.copy_from_slice(data);
    Ok(padded)
}

//! The key `clients`: which policy guard and the sidecar get.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clients {
    Follow,
    Pinned,
}

impl Clients {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match synod_input::word(text).as_str() {
            "follow" => Ok(Self::Follow),
            "pinned" => Ok(Self::Pinned),
            _ => Err("write \"follow\" or \"pinned\""),
        }
    }
}

//! Local clusters on the simulator: `synod up`, `devnet`, `bench` and `--join`. The production image has none of this.

pub(crate) mod bench;
pub(crate) mod class;
pub(crate) mod cloud;
pub(crate) mod devnet;
pub(crate) mod join;
pub(crate) mod simulation;
pub(crate) mod up;

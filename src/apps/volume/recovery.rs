//! Guard's decisions when a copy starts, and when its cluster is behind. `docs/design/volume-recovery.md` has the rules.

mod candidate;
mod copying;
mod host;
mod offline;
mod plan;
mod stall;
mod start;
mod survey;

pub use host::{
    Action, Choice, Claimed, Facts, Host, Notice, Origin, Question, Reason, Relation, Request,
    Source,
};
pub use offline::open_bucket;
pub use plan::{check, obstacle, remember_rollback};
pub use stall::Stall;
pub use start::take_over;

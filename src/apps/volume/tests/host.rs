//! A machine's disk and the volume's owner, as guard's decisions see them.

use crate::files::{inode, mark};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use synod_volume::recovery::{Claimed, Host, Notice, Question};
use synod_volume::*;

/// The saved copy beneath a machine's mount.
pub(crate) type Disk = Rc<RefCell<Option<Arc<Saved>>>>;
/// The index of a choice, and the id of its approval.
pub(crate) type Signature = Option<(usize, ApprovalId)>;

#[derive(Debug, PartialEq)]
pub(crate) enum Failure {
    Engine(Error),
    Unsigned,
}

impl From<Error> for Failure {
    fn from(why: Error) -> Self {
        Self::Engine(why)
    }
}

pub(crate) struct TestHost<'a> {
    disk: Disk,
    owner: RefCell<Owner<'a>>,
    /// Runs while a start waits for an unreadable object. Returns whether it should try again.
    pub pause: Box<dyn Fn() -> bool + 'a>,
    pub skips_refused_packs: Cell<bool>,
}

type Owner<'a> = Box<dyn FnMut(&Question) -> Signature + 'a>;

impl<'a> TestHost<'a> {
    pub(crate) fn new(disk: &Disk, owner: impl FnMut(&Question) -> Signature + 'a) -> Self {
        Self {
            disk: disk.clone(),
            owner: RefCell::new(Box::new(owner)),
            pause: Box::new(|| false),
            skips_refused_packs: Cell::new(false),
        }
    }
}

impl Host for TestHost<'_> {
    type Failure = Failure;

    fn saved(&self) -> Result<Option<Saved>, Failure> {
        Ok(self.disk.borrow().as_deref().cloned())
    }

    fn save(&self, saved: &Saved) -> bool {
        self.disk
            .replace(Some(Arc::new(Saved::decode(&saved.encode()).unwrap())));
        true
    }

    fn forget_saved(&self) {
        self.disk.take();
    }

    fn ask(&self, question: &Question) -> Result<(usize, ApprovalId), Failure> {
        self.owner.borrow_mut()(question).ok_or(Failure::Unsigned)
    }

    fn has_used_approval(&self, _: &Note) -> bool {
        false
    }

    fn notify(&self, _: Notice) {}

    fn pause(&self) -> bool {
        (self.pause)()
    }

    fn skip_refused_packs(&self) {
        self.skips_refused_packs.set(true);
    }

    fn fill(&self, writer: &mut Writer, volume: &mut RefCell<Volume>) -> Result<(), Failure> {
        upkeep::fill(writer, volume, &[Change::Inode(ROOT, inode(0)), mark(0)])?;
        Ok(upkeep::publish(writer, volume)?)
    }

    fn migrate(&self, _: &mut Follower) -> Result<Claimed, Failure> {
        panic!("no directory has format 1")
    }
}

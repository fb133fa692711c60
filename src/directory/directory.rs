//! Joins the tree to the chain. Every commit holds all earlier changes, so the counter always names a prefix of the
//! program's operations.

use crate::chain::{Chain, Space};
use crate::error::Error;
use crate::item::{Ino, ROOT, total_bytes};
use crate::storage::Storage;
use crate::tree::Tree;

/// The largest write, and the most that may wait for a commit. The reserve depends on it.
pub const WRITE_BYTES_MAX: u32 = 128 * 1024;

/// When an operation is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    /// Before it returns.
    Now,
    /// With a later operation or flush, because the program does not rely on it yet.
    Later,
}

/// The one copy of a directory that may write. After [`Error::Stopped`], every call fails.
pub struct Directory {
    tree: Tree,
    chain: Chain,
    has_stopped: bool,
}

impl Directory {
    /// The latest committed tree. It fences nobody.
    pub fn read(storage: Box<dyn Storage>) -> Result<Tree, Error> {
        let tree = Tree::of(Chain::read(storage)?.items());
        tree.inode(ROOT).map(|_| tree)
    }

    /// Fences every other copy, and loads the tree. If nothing has ever been committed, it commits `initial` as a whole.
    pub fn claim(storage: Box<dyn Storage>, initial: Tree) -> Result<Self, Error> {
        let mut chain = Chain::claim(storage)?;
        if chain.live_bytes() == 0 {
            chain.commit(initial.changes(), Space::Grows)?;
        }
        Ok(Self {
            tree: Tree::of(chain.items()),
            chain,
            has_stopped: false,
        })
    }

    /// The tree as the program sees it.
    pub fn tree(&self) -> Result<&Tree, Error> {
        if self.has_stopped {
            Err(Error::Stopped)
        } else {
            Ok(&self.tree)
        }
    }

    /// The space that the committed files need.
    pub fn used_bytes(&self) -> u64 {
        self.chain.live_bytes()
    }

    /// Whether a full quota has kept it from rewriting records that are damaged or have an old key.
    pub fn needs_rewrite(&self) -> bool {
        self.chain.is_outdated()
    }

    /// Runs one operation, and undoes it if it fails or cannot be committed.
    pub fn change<T>(
        &mut self,
        now_ns: i64,
        operation: impl FnOnce(&mut Tree) -> Result<(T, Commit), Error>,
    ) -> Result<T, Error> {
        self.tree()?;
        self.tree.begin(now_ns);
        let result = operation(&mut self.tree).and_then(|(value, commit)| {
            // The reserve is the promise that deferred changes will fit.
            let may_wait = commit == Commit::Later
                && self.chain.has_reserve()
                && total_bytes(&self.tree.changes()) <= u64::from(WRITE_BYTES_MAX);
            match may_wait {
                true => self.tree.defer(),
                false => self.flush()?,
            }
            Ok(value)
        });
        result.inspect_err(|_| self.tree.roll_back())
    }

    /// Commits all changes.
    pub fn flush(&mut self) -> Result<(), Error> {
        let space = if self.tree.has_grown() {
            Space::Grows
        } else {
            Space::MayUseReserve
        };
        let changes = self.tree.changes();
        self.with_chain(|chain| chain.commit(changes, space))?;
        self.tree.committed();
        Ok(())
    }

    /// Frees an inode that is no longer open, if it has no name.
    pub fn forget(&mut self, ino: Ino) {
        self.tree.forget(ino);
    }

    /// Commits all changes, and cleans some records if that is due.
    pub fn maintain(&mut self) -> Result<(), Error> {
        self.flush()?;
        self.with_chain(|chain| chain.clean_if_due(u64::MAX))
    }

    /// Fails if this copy is fenced.
    pub fn confirm(&mut self) -> Result<(), Error> {
        self.with_chain(Chain::confirm)
    }

    /// Checks the stored records at another node, and repairs them. Returns whether any was damaged.
    pub fn audit(&mut self) -> Result<bool, Error> {
        self.with_chain(Chain::audit)
    }

    fn with_chain<T>(
        &mut self,
        work: impl FnOnce(&mut Chain) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.tree()?;
        work(&mut self.chain).inspect_err(|why| self.has_stopped = *why != Error::Full)
    }
}

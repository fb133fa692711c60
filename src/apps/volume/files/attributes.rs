//! Extended attributes, and the permissions that depend on them.

use super::acl::Acl;
use super::{Caller, Errno, Operation, SET_GROUP_ID, SET_USER_ID};
use crate::item::{Change, Ino, Kind};
use crate::tree::Tree;
use bytes::Bytes;

pub(super) const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
pub(super) const CAPABILITY: &[u8] = b"security.capability";
const NAMESPACES: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];
/// Linux cannot list more names.
const NAMES_BYTES_MAX: usize = 64 << 10;
const PERMISSIONS: u16 = 0o777;
const GROUP_EXECUTE: u16 = 0o010;

/// What must hold for an attribute to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    None,
    Absent,
    Present,
}

pub fn check_attribute_name(name: &[u8]) -> Result<(), Errno> {
    match NAMESPACES.iter().find_map(|it| name.strip_prefix(*it)) {
        Some([]) => Err(Errno::Invalid),
        Some(_) => Ok(()),
        None if is_acl(name) => Ok(()),
        None => Err(Errno::Unsupported),
    }
}

pub fn attribute(tree: &Tree, ino: Ino, name: &[u8]) -> Result<Bytes, Errno> {
    check_attribute_name(name)?;
    tree.attribute(ino, name).cloned().ok_or(Errno::NoAttribute)
}

pub fn attribute_names(tree: &Tree, ino: Ino) -> impl Iterator<Item = &Bytes> {
    let names = tree.attributes(ino).map(|(name, _)| name);
    names.filter(|it| !it.is_empty())
}

fn is_acl(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT_ACL
}

impl Operation<'_> {
    pub fn set_attribute(
        &mut self,
        ino: Ino,
        (name, value): (&[u8], &[u8]),
        condition: Condition,
        caller: &dyn Caller,
    ) -> Result<(), Errno> {
        check_attribute_name(name)?;
        let names = attribute_names(self.tree, ino).map(|it| it.len() + 1);
        match (self.tree.attribute(ino, name), condition) {
            (Some(_), Condition::Absent) => return Err(Errno::Exists),
            (None, Condition::Present) => return Err(Errno::NoAttribute),
            (None, _) if names.sum::<usize>() + name.len() >= NAMES_BYTES_MAX => {
                return Err(Errno::NoSpace);
            }
            _ => {}
        }
        let (inode, mut stored) = (self.edit(ino)?, Some(Bytes::copy_from_slice(value)));
        if name == ACCESS_ACL {
            let acl = Acl::parse(value)?;
            inode.mode = (inode.mode & !PERMISSIONS) | acl.mode();
            if inode.mode & SET_GROUP_ID != 0 && !caller.acts_for_group(inode.gid) {
                inode.mode &= !SET_GROUP_ID;
            }
            stored = acl.extended();
        } else if name == DEFAULT_ACL {
            Acl::parse(value)?;
        }
        self.put_attribute(ino, name, stored);
        Ok(())
    }

    pub fn remove_attribute(&mut self, ino: Ino, name: &[u8]) -> Result<(), Errno> {
        if !is_acl(name) {
            attribute(self.tree, ino, name)?;
        }
        self.edit(ino)?;
        self.put_attribute(ino, name, None);
        Ok(())
    }

    /// What a change of owner, or an unprivileged change of the contents, does to the setuid and setgid bits.
    pub fn drop_set_id(&mut self, ino: Ino, caller: &dyn Caller) -> Result<(), Errno> {
        let inode = self.inode(ino)?;
        let mut dropped = inode.mode & SET_USER_ID;
        if inode.mode & SET_GROUP_ID != 0
            && (inode.mode & GROUP_EXECUTE != 0 || !caller.acts_for_group(inode.gid))
        {
            dropped |= SET_GROUP_ID;
        }
        if dropped != 0 && inode.kind != Kind::Directory {
            self.edit(ino)?.mode &= !dropped;
        }
        Ok(())
    }

    /// A file loses its capabilities when its contents or its owner change.
    pub fn drop_capabilities(&mut self, ino: Ino) -> Result<(), Errno> {
        match self.tree.attribute(ino, CAPABILITY) {
            Some(_) => self.remove_attribute(ino, CAPABILITY),
            None => Ok(()),
        }
    }

    pub(super) fn set_mode(&mut self, ino: Ino, mode: u16) -> Result<(), Errno> {
        self.edit(ino)?.mode = mode;
        if let Some(value) = self.tree.attribute(ino, ACCESS_ACL) {
            let mut acl = Acl::parse(value)?;
            acl.set_mode(mode);
            self.put_attribute(ino, ACCESS_ACL, acl.extended());
        }
        Ok(())
    }

    /// Limits a new inode's permissions by its directory's default ACL, or else by the umask.
    pub(super) fn inherit(&mut self, parent: Ino, ino: Ino, umask: u16) -> Result<(), Errno> {
        let default = self.tree.attribute(parent, DEFAULT_ACL).cloned();
        let inode = self.edit(ino)?;
        let Some(default) = default else {
            inode.mode &= !(umask & PERMISSIONS);
            return Ok(());
        };
        let mut acl = Acl::parse(&default)?;
        inode.mode &= !PERMISSIONS | acl.mode();
        acl.set_mode(inode.mode);
        if inode.kind == Kind::Directory {
            self.put_attribute(ino, DEFAULT_ACL, Some(default));
        }
        if let Some(access) = acl.extended() {
            self.put_attribute(ino, ACCESS_ACL, Some(access));
        }
        Ok(())
    }

    fn put_attribute(&mut self, ino: Ino, name: &[u8], value: Option<Bytes>) {
        let name = Bytes::copy_from_slice(name);
        self.changes.push(Change::Attribute(ino, name, value));
    }
}

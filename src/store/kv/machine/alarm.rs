//! The NOSPACE alarm. The quota raises it for every member, and a client may raise it for single ones. As in etcd, the
//! whole store refuses puts while any member has it.

use super::Kv;
use crate::error::Error;
use crate::response::Response;

const MEMBERS_MAX: usize = 256;

impl Kv {
    /// The members that a raised alarm names. If there is none, it is every member's.
    pub fn alarm_members(&self) -> &[u64] {
        &self.0.alarm_members
    }

    pub(super) fn set_alarm(
        &mut self,
        member: Option<u64>,
        active: bool,
    ) -> Result<Response, Error> {
        let mut members = self.0.alarm_members.to_vec();
        let was_active =
            self.0.alarm && (members.is_empty() || member.is_none_or(|it| members.contains(&it)));
        match member {
            None => members.clear(),
            Some(member) if !active => members.retain(|it| *it != member),
            Some(_) if was_active => {}
            Some(_) if members.len() >= MEMBERS_MAX => return Err(Error::TooManyAlarms),
            Some(member) => members.push(member),
        }
        self.0.alarm = active || !members.is_empty();
        self.0.alarm_members = members.into();
        Ok(Response::Alarm {
            revision: self.revision(),
            was_active,
        })
    }
}

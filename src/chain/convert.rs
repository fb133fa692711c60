//! alloy's types to ours and back. What the chain says is checked for shape here, once.

use crate::abi;
use alloy::primitives as theirs;
use alloy::sol_types::SolInterface as _;
use std::collections::BTreeSet;
use synod_wire::{
    Address, Anchor, BlockRef, ChainView, Hash, Incarnation, Member, SessionPublic, Term, Token,
};

/// What an endpoint answered cannot be a state of our contract.
pub(crate) type Misshapen = String;

pub(crate) fn address(address: theirs::Address) -> Address {
    Address(address.into_array())
}

pub(crate) fn to_address(address: Address) -> theirs::Address {
    theirs::Address::from(address.0)
}

pub(crate) fn hash(hash: theirs::B256) -> Hash {
    Hash(hash.0)
}

pub(crate) fn token(id: theirs::U256) -> Result<Token, Misshapen> {
    u64::try_from(id)
        .map(Token)
        .map_err(|_| format!("token id {id} is longer than 64 bits"))
}

pub(crate) fn to_id(token: Token) -> theirs::U256 {
    theirs::U256::from(token.0)
}

/// x ‖ y.
pub(crate) fn key(public: &[u8; 64]) -> abi::Key {
    let (x, y) = public.split_at(32);
    abi::Key {
        x: theirs::B256::from_slice(x),
        y: theirs::B256::from_slice(y),
    }
}

fn member(member: abi::Member) -> Result<Member, Misshapen> {
    let token = token(member.tokenId)?;
    let session = SessionPublic::from_x(member.sessionX.0, member.sessionYOdd)
        .map_err(|_| format!("the session key of token {token} is not a point on the curve"))?;
    if session.address().ok() != Some(address(member.sessionAddress)) {
        return Err(format!(
            "the session key of token {token} does not match its address {}",
            member.sessionAddress
        ));
    }
    Ok(Member {
        token,
        incarnation: Incarnation(member.incarnation),
        active: member.active,
        seated: member.seated,
        owner: address(member.owner),
        wallet: address(member.wallet),
        instance_id: address(member.instanceId),
        session,
        expires_at: member.expiresAt,
        registered_block: member.registeredBlock,
        evidence_hash: hash(member.evidenceHash),
        name: member.name,
        endpoint: member.endpoint,
    })
}

/// Converts the results of `office()` and `members()` at `block`. It leaves out tokens without a registration.
pub(crate) fn view(
    block: BlockRef,
    office: &abi::Office,
    members: Vec<abi::Member>,
) -> Result<ChainView, Misshapen> {
    let distrusting = members.iter().filter(|member| member.noConfidence);
    let distrusting = distrusting.map(|member| token(member.tokenId));
    let distrusting = distrusting.collect::<Result<Vec<_>, _>>()?;
    let (active, former): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.active);
    let members = active.into_iter().map(member);
    let members = members.collect::<Result<Vec<_>, _>>()?;
    // most tokens that are not active have never registered, and have no session
    let former = former.into_iter().filter(|member| member.incarnation > 0);
    let former = former.map(member).collect::<Result<Vec<_>, _>>()?;
    if !members.is_sorted_by(|a, b| a.token < b.token) {
        return Err("the members are not sorted by token id".to_owned());
    }
    let seated = members.iter().filter(|member| member.seated).count() as u64;
    if seated != office.seatedCount {
        return Err(format!(
            "the member list has {seated} voters, but the contract counts {}",
            office.seatedCount
        ));
    }
    let leader = token(office.leader)?;
    let last_leader = token(office.lastLeader)?;
    let mut view = ChainView {
        block,
        term: Term(office.term),
        leader: (leader.0 != 0).then_some(leader),
        leader_incarnation: Incarnation(office.leaderIncarnation),
        elected_block: office.electedBlock,
        seated_count: office.seatedCount,
        founders: office.founders,
        founding: office.founding,
        voted_out: None,
        anchor: Anchor {
            index: office.anchor.index,
            root: hash(office.anchor.root),
        },
        members,
        former,
    };
    let unseated: BTreeSet<Token> = view.expired().collect();
    let against = |token: &&Token| !unseated.contains(*token);
    let against = distrusting.iter().filter(against).count() as u64;
    let left = seated - unseated.len() as u64;
    if against * 2 > left && left > 1 {
        view.voted_out = Some(last_leader);
    }
    Ok(view)
}

/// The contract's error in words: `TermWrong { expected: 2, found: 1 }`.
pub(crate) fn reason(returned: &[u8]) -> String {
    if returned.is_empty() {
        return "no reason given (out of gas, or not a function of this contract)".to_owned();
    }
    let membership = abi::ContractErrors::abi_decode(returned).map(|error| format!("{error:?}"));
    let anchor = || abi::anchor::ContractErrors::abi_decode(returned);
    if let Ok(shown) = membership.or_else(|_| anchor().map(|error| format!("{error:?}"))) {
        // `Name(Name { facts })`: once is enough
        let inner = shown
            .split_once('(')
            .and_then(|(_, rest)| rest.strip_suffix(')'));
        return inner.unwrap_or(&shown).to_owned();
    }
    match alloy::sol_types::decode_revert_reason(returned) {
        Some(reason) => crate::rpc::words(&reason),
        None => format!(
            "an unknown error, {} bytes: {}",
            returned.len(),
            theirs::hex::encode(returned.get(..4).unwrap_or(returned))
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloy::sol_types::SolError as _;

    #[test]
    fn contract_error_shows_its_arguments_once() {
        let error = abi::TermWrong {
            expected: 2,
            found: 1,
        };
        assert_eq!(
            reason(&error.abi_encode()),
            "TermWrong { expected: 2, found: 1 }"
        );
        assert!(reason(&[]).starts_with("no reason given"));
        assert_eq!(
            reason(&[0xde, 0xad, 0xbe, 0xef, 1]),
            "an unknown error, 5 bytes: deadbeef"
        );
    }
}

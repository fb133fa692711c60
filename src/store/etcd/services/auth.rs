//! The Auth service: logins, users and roles.

use crate::call::{Call, Consistency};
use crate::error::{Error, INTERNAL, NOT_READY, Result};
use crate::node::Denied;
use crate::pb::{self, PermissionType};
use synod_kv::{
    Auth, AuthCommand, AuthError, Command, Identity, KeyRange, Kv, PasswordHash, Permission,
    Response,
};
use tonic::Code;

const PERMISSIONS: [(PermissionType, Permission); 3] = [
    (PermissionType::Read, Permission::Read),
    (PermissionType::Write, Permission::Write),
    (PermissionType::ReadWrite, Permission::ReadWrite),
];

type Changed = Result<pb::AuthChangeResponse>;

/// The node's own password works with any name, and without a leader.
pub(crate) async fn authenticate(
    call: &Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse> {
    let (token, revision) = match call.access.authenticate(&request.name, &request.password) {
        Ok(token) => (token, 0),
        Err(why) if call.scope().app.is_some() => return Err(why.into()),
        Err(why) => log_in(call, request, why).await?,
    };
    let header = call.header(revision);
    Ok(pb::AuthenticateResponse { header, token })
}

/// Go's client logs in for each stream, and gives up a watch after any other code.
const BUSY: Error = Error::new(
    Code::Unavailable,
    "synod: too many logins are waiting. Try again",
);

/// `refusal` is the node's answer to this password. Even a client above the rate limit can log in, because all clients
/// behind a gateway share one.
async fn log_in(
    call: &Call,
    request: pb::AuthenticateRequest,
    refusal: Denied,
) -> Result<(String, i64)> {
    // As in etcd, a client that needs no login is told so, and goes on without one until `auth enable`.
    let needs_login = !matches!(
        call.access.identity(),
        Some(Identity::Anonymous | Identity::Certificate(_))
    );
    // Clients give up after a wrong password, so a node that cannot tell must not claim that.
    call.shared.readable_log().ok_or(NOT_READY)?;
    // Above the rate limit, a client must not cause messages to the leader.
    let consistency = match refusal {
        Denied::TooManyRequests => Consistency::Serializable,
        _ => Consistency::Linearizable,
    };
    let log = call.read(consistency).await?;
    let (stored, is_enabled, revision) = log.read_local(|kv| {
        (
            kv.auth().stored_password(&request.name).copied(),
            kv.auth().is_enabled(),
            kv.revision(),
        )
    });
    if !is_enabled && !needs_login {
        return Err(Denied::AuthNotEnabled.into());
    }
    if let Some(stored) = stored {
        let checking = call
            .shared
            .passwords
            .log_in(&request.name, request.password, stored);
        let checked = tokio::time::timeout(call.shared.settings.request_timeout, checking).await;
        if let Some(token) = checked.map_err(|_| BUSY)?? {
            return Ok((token, revision));
        }
    }
    Err(Error::from(match refusal {
        Denied::AuthNotEnabled if is_enabled => Denied::BadPassword,
        refusal => refusal,
    }))
}

/// Until there is a user or a role, `enabled` says whether the node asks for its own password.
pub(crate) async fn status(
    call: &Call,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse> {
    let log = call.shared.readable_log().map(|it| it.of(call.scope().app));
    let kv = log.map(|log| log.read_local(Kv::clone)).unwrap_or_default();
    Ok(pb::AuthStatusResponse {
        header: call.header(0),
        enabled: kv.auth().is_enabled() || kv.auth().is_unused() && call.access.is_enabled(),
        auth_revision: kv.auth().revision(),
    })
}

/// The current state of the shared keyspace. Applications are refused.
async fn current(call: &Call) -> Result<Kv> {
    if call.scope().app.is_some() {
        return Err(AuthError::PermissionDenied.into());
    }
    let log = call.read(Consistency::Linearizable).await?;
    Ok(log.read_local(Kv::clone))
}

/// Like [`current`], for root, and for a user about whom the request is.
async fn current_for(call: &Call, is_about: impl Fn(&Auth, &str) -> bool) -> Result<Kv> {
    let kv = current(call).await?;
    match call.access.identity() {
        Some(caller) if is_about(kv.auth(), caller.name()) => kv.auth().check_user(caller)?,
        Some(caller) => kv.auth().check_root(caller)?,
        None => {}
    }
    Ok(kv)
}

async fn change(call: &Call, command: AuthCommand) -> Changed {
    current(call).await?;
    let Response::Done { revision } = call.write(Command::Auth(Box::new(command))).await? else {
        return Err(INTERNAL);
    };
    // This node's local reads should see the change. It has been made even if the wait fails.
    call.read(Consistency::Linearizable).await.ok();
    Ok(pb::AuthChangeResponse {
        header: call.header(revision),
    })
}

/// `command` makes the change from the user's name and the password's hash.
async fn change_with_password(
    call: &Call,
    name: String,
    password: String,
    command: fn(String, PasswordHash) -> AuthCommand,
) -> Changed {
    // A caller who will be refused must not occupy a hasher.
    current(call).await?;
    let new = call.shared.passwords.hash(password).await?;
    let response = change(call, command(name.clone(), new.hash)).await?;
    call.shared.passwords.remember(&name, &new);
    Ok(response)
}

pub(crate) async fn enable(call: &Call, _: pb::AuthEmptyRequest) -> Changed {
    change(call, AuthCommand::Enable).await
}

pub(crate) async fn disable(call: &Call, _: pb::AuthEmptyRequest) -> Changed {
    change(call, AuthCommand::Disable).await
}

pub(crate) async fn add_user(call: &Call, request: pb::AuthUserAddRequest) -> Changed {
    if request.options.is_some_and(|it| it.no_password) {
        return change(call, AuthCommand::AddUser(request.name, None)).await;
    }
    let add = |name, hash| AuthCommand::AddUser(name, Some(hash));
    change_with_password(call, request.name, request.password, add).await
}

pub(crate) async fn delete_user(call: &Call, request: pb::AuthNameRequest) -> Changed {
    change(call, AuthCommand::DeleteUser(request.name)).await
}

pub(crate) async fn set_password(
    call: &Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Changed {
    change_with_password(
        call,
        request.name,
        request.password,
        AuthCommand::SetPassword,
    )
    .await
}

pub(crate) async fn grant_role(call: &Call, request: pb::AuthUserGrantRoleRequest) -> Changed {
    change(call, AuthCommand::GrantRole(request.user, request.role)).await
}

pub(crate) async fn revoke_role(call: &Call, request: pb::AuthUserRevokeRoleRequest) -> Changed {
    change(call, AuthCommand::RevokeRole(request.name, request.role)).await
}

pub(crate) async fn add_role(call: &Call, request: pb::AuthNameRequest) -> Changed {
    change(call, AuthCommand::AddRole(request.name)).await
}

pub(crate) async fn delete_role(call: &Call, request: pb::AuthRoleRequest) -> Changed {
    change(call, AuthCommand::DeleteRole(request.role)).await
}

pub(crate) async fn grant(call: &Call, request: pb::AuthRoleGrantPermissionRequest) -> Changed {
    let given = request
        .perm
        .ok_or(Error::invalid("etcdserver: permission not given"))?;
    let found = PERMISSIONS
        .into_iter()
        .find(|it| it.0 as i32 == given.perm_type);
    let (_, permission) =
        found.ok_or(Error::invalid("permType must be READ, WRITE or READWRITE"))?;
    let range = KeyRange::new(given.key, given.range_end);
    change(
        call,
        AuthCommand::GrantPermission(request.name, range, permission),
    )
    .await
}

pub(crate) async fn revoke(call: &Call, request: pb::AuthRoleRevokePermissionRequest) -> Changed {
    let range = KeyRange::new(request.key, request.range_end);
    change(call, AuthCommand::RevokePermission(request.role, range)).await
}

pub(crate) async fn users(
    call: &Call,
    _: pb::AuthEmptyRequest,
) -> Result<pb::AuthUserListResponse> {
    let kv = current_for(call, |_, _| false).await?;
    Ok(pb::AuthUserListResponse {
        header: call.header(kv.revision()),
        users: kv.auth().users(),
    })
}

pub(crate) async fn roles(call: &Call, _: pb::AuthEmptyRequest) -> Result<pb::AuthRolesResponse> {
    let kv = current_for(call, |_, _| false).await?;
    Ok(pb::AuthRolesResponse {
        header: call.header(kv.revision()),
        roles: kv.auth().roles(),
    })
}

pub(crate) async fn user(
    call: &Call,
    request: pb::AuthNameRequest,
) -> Result<pb::AuthRolesResponse> {
    let kv = current_for(call, |_, caller| caller == request.name).await?;
    Ok(pb::AuthRolesResponse {
        header: call.header(kv.revision()),
        roles: kv.auth().roles_of(&request.name)?.iter().cloned().collect(),
    })
}

pub(crate) async fn role(
    call: &Call,
    request: pb::AuthRoleRequest,
) -> Result<pb::AuthRoleGetResponse> {
    let kv = current_for(call, |auth, caller| {
        auth.roles_of(caller)
            .is_ok_and(|it| it.contains(&request.role))
    })
    .await?;
    let convert = |(range, permission): &(KeyRange, Permission)| {
        Some(pb::Permission {
            perm_type: PERMISSIONS.iter().find(|it| it.1 == *permission)?.0 as i32,
            key: range.key.clone(),
            range_end: range.end.clone(),
        })
    };
    Ok(pb::AuthRoleGetResponse {
        header: call.header(kv.revision()),
        perm: kv
            .auth()
            .permissions_of(&request.role)?
            .iter()
            .filter_map(convert)
            .collect(),
    })
}

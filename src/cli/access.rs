//! Access control commands: `user`, `role`, `token` and `whoami`. Any node can serve them.
//!
//! Tokens are generated on the client. Nodes receive only a token's hash, so the token cannot leak
//! through a node's logs or responses.

mod password;
mod prefixes;

use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use kvstore_core::access::{ADMIN, ANONYMOUS, OBSERVER, READER, TOKEN, TokenHash, make_token};
use kvstore_net::proto::admin::{
    AddTokenRequest, DeleteRoleRequest, DeleteTokenRequest, DeleteUserRequest, GetAccessRequest,
    Names, SetRoleRequest, SetUserRequest, WhoAmIRequest,
};
use kvstore_net::tls::CA;
use kvstore_tools::args::ttl;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, print_message};
use serde_json::json;

use self::password::PasswordArgs;
use self::prefixes::{PrefixFormat, add_etcd_spellings, is_ascii};
use super::admin::{InspectArgs, pair, row};
use super::cert::share_a_certificate;

/// `kvstore user ...`.
#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// List the users
    List(InspectArgs),
    /// Create or update a user; omitted options are unchanged
    Set {
        /// Name of the user; `anonymous` stands for clients without credentials
        name: String,
        /// Grant a role; may be repeated. Replaces the user's current roles
        #[arg(long = "role", value_name = "ROLE", conflicts_with = "no_role")]
        roles: Vec<String>,
        /// Remove all of the user's roles
        #[arg(long)]
        no_role: bool,
        /// Certificate name that identifies the user (exact match), where KIND is URI, DNS, IP,
        /// email or CN; may be repeated. Replaces the user's current certificate names
        #[arg(long = "certificate", value_name = "KIND:NAME")]
        certificates: Vec<String>,
        /// Remove all of the user's certificate names
        #[arg(long, conflicts_with = "certificates")]
        no_certificate: bool,
        /// Reject all of the user's certificates that start before now. If your CA backdates new
        /// certificates, use `kvstore cert revoke` instead
        #[arg(long)]
        new_certificates: bool,
        /// Maximum requests per second on each node; 0 for no limit
        #[arg(long, value_name = "CALLS")]
        rate: Option<u32>,
        /// Maximum concurrent requests on each node; 0 for no limit
        #[arg(long, value_name = "CALLS")]
        in_flight: Option<u32>,
        /// Re-enable a disabled user
        #[arg(long)]
        enable: bool,
        /// Proceed even if no administrator would remain
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Set or remove the password with which a user logs in on the etcd port
    Password(PasswordArgs),
    /// Disable a user, rejecting all of their credentials
    Disable {
        /// Name of the user
        name: String,
        /// Create the user if necessary, to lock out a JWT subject that has no user
        #[arg(long)]
        create: bool,
        /// Proceed even if no administrator would remain
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Delete a user and their tokens
    Delete {
        /// Name of the user
        name: String,
        /// Proceed even if no administrator would remain
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
}

impl UserCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::List(look) => list_users(&look, output).await,
            Self::Set {
                name,
                roles,
                no_role,
                certificates,
                no_certificate,
                new_certificates,
                rate,
                in_flight,
                enable,
                force,
                look,
            } => {
                // A restriction of a mistyped name must not look successful.
                let grants = !roles.is_empty() || !certificates.is_empty();
                let limits = rate.is_some() || in_flight.is_some();
                let adjusts = no_role || no_certificate || new_certificates || enable || limits;
                let advice =
                    (adjusts && !grants).then_some("create it with `kvstore user set NAME`");

                let names = |names: Vec<String>| Some(Names { names });
                let request = SetUserRequest {
                    name,
                    roles: if roles.is_empty() && !no_role { None } else { names(roles) },
                    disabled: enable.then_some(false),
                    certificates: if certificates.is_empty() && !no_certificate {
                        None
                    } else {
                        names(certificates)
                    },
                    new_certificates,
                    rate,
                    in_flight,
                    force,
                };

                set_user(request, advice, &look, output).await
            }
            Self::Password(args) => args.run(output).await,
            Self::Disable { name, create, force, look } => {
                let disabled = Some(true);
                let request = SetUserRequest { name, disabled, force, ..SetUserRequest::default() };
                let advice = (!create).then_some("add --create for the subject of a JWT");
                set_user(request, advice, &look, output).await
            }
            Self::Delete { name, force, look } => {
                let request = DeleteUserRequest { name: name.clone(), force };
                let answer = look.connection.client().delete_user(request).await?;
                done(&look, output, ("user", &name), answer.deleted, &answer.pending)
            }
        }
    }
}

/// Creates or updates a user. If there is `advice_if_missing`, the user must exist.
async fn set_user(
    request: SetUserRequest,
    advice_if_missing: Option<&str>,
    look: &InspectArgs,
    output: &mut Output,
) -> Result<()> {
    let name = request.name.clone();
    let client = look.connection.client();
    let users = client.get_access(GetAccessRequest {}).await?.users;
    let is_new = name != ANONYMOUS && !users.iter().any(|user| user.name == name);
    if is_new && let Some(advice) = advice_if_missing {
        return Err(Error::Failed(format!(
            "there is no user {name}, so nothing was changed; see `kvstore user list`, or {advice}"
        )));
    }

    let state = match (request.disabled, is_new) {
        (Some(true), _) => "disabled",
        (_, true) => "created",
        (_, false) => "set",
    };
    let pending = client.set_user(request).await?.pending;
    warn_pending_nodes(&pending);

    let object = json!({ "user": name, "created": is_new, "pending": pending });
    look.form.done(output, &format!("user {name} is {state}"), &object)
}

/// Warns about nodes that have not confirmed a permission change.
pub(super) fn warn_pending_nodes(pending: &[String]) {
    if !pending.is_empty() {
        print_message(&format!(
            "the change is committed, but these nodes have not confirmed it: {}; a node that is running but cut off may use the old permissions for up to kvstore.raft.stale-max",
            pending.join(", ")
        ));
    }
}

/// Prints the result of a deletion. Fails if there was nothing to delete, because a mistyped name
/// must not look like a successful revocation.
fn done(
    look: &InspectArgs,
    output: &mut Output,
    (what, name): (&str, &str),
    deleted: bool,
    pending: &[String],
) -> Result<()> {
    let object = json!({ what: name, "deleted": deleted, "pending": pending });
    if deleted {
        warn_pending_nodes(pending);
        return look.form.done(output, &format!("deleted {what} {name}"), &object);
    }
    if look.form.is_json() {
        output.json(&object)?;
    }
    Err(Error::Failed(format!(
        "there is no {what} {name}, so nothing was deleted; see `kvstore {what} list`"
    )))
}

async fn list_users(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let client = look.connection.client();
    let users = client.get_access(GetAccessRequest {}).await?.users;
    let passwords = password::users(&client).await?;
    if look.form.is_json() {
        return users.iter().try_for_each(|user| {
            output.json(&json!({
                "name": user.name,
                "roles": user.roles,
                "disabled": user.disabled,
                "certificates": user.certificates,
                "hasPassword": passwords.contains(&user.name),
                "rate": user.rate,
                "inFlight": user.in_flight,
                "changedBy": user.changed.as_ref().map(|changed| &changed.by),
                "changed": user.changed.as_ref().and_then(|changed| time(changed.at_ms)),
            }))
        });
    }

    let mut rows = vec![row(["USER", "ROLES", "STATE", "CHANGED", "BY", "CREDENTIALS"])];
    rows.extend(users.into_iter().map(|user| {
        let state = if user.disabled { "disabled" } else { "" };
        let changed = user.changed.unwrap_or_default();
        let at = time(changed.at_ms).unwrap_or_default();
        let mut credentials = user.certificates;
        credentials.extend(passwords.contains(&user.name).then(|| "password".to_owned()));
        vec![
            user.name,
            user.roles.join(" "),
            state.to_owned(),
            at,
            changed.by,
            credentials.join(" "),
        ]
    }));
    output.table(&rows)
}

/// `kvstore role ...`.
#[derive(Subcommand)]
pub(super) enum RoleCommand {
    /// List the roles
    List(InspectArgs),
    /// Create a role, or replace its permissions
    Set {
        /// Name of the role
        name: String,
        /// Allow reading keys with this prefix; may be repeated
        #[arg(long, value_name = "PREFIX")]
        read: Vec<String>,
        /// Allow reading all keys
        #[arg(long, conflicts_with = "read")]
        read_all: bool,
        /// Allow writing keys with this prefix; may be repeated. Does not imply read permission
        #[arg(long, value_name = "PREFIX")]
        write: Vec<String>,
        /// Allow writing all keys
        #[arg(long, conflicts_with = "write")]
        write_all: bool,
        /// Allow viewing node status and metrics
        #[arg(long)]
        observe: bool,
        /// Accept a prefix that ends in a letter or digit, although `orders` also covers `orders-old`
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Delete a role that is not granted to any user
    Delete {
        /// Name of the role
        name: String,
        #[command(flatten)]
        look: InspectArgs,
    },
}

impl RoleCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::List(look) => list_roles(&look, output).await,
            // `usage::check` has evaluated `--yes`.
            Self::Set { name, read, read_all, write, write_all, observe, yes: _, look } => {
                let read = if read_all { vec![String::new()] } else { read };
                let write = if write_all { vec![String::new()] } else { write };

                let client = look.connection.client();
                let mut request = SetRoleRequest { name: name.clone(), read, write, observe };
                add_etcd_spellings(&client, &mut request).await?;
                warn_pending_nodes(&client.set_role(request).await?.pending);
                look.form.done(output, &format!("role {name} is set"), &json!({ "role": name }))
            }
            Self::Delete { name, look } => {
                let request = DeleteRoleRequest { name: name.clone() };
                let answer = look.connection.client().delete_role(request).await?;
                done(&look, output, ("role", &name), answer.deleted, &answer.pending)
            }
        }
    }
}

async fn list_roles(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let roles = look.connection.client().get_access(GetAccessRequest {}).await?.roles;
    if look.form.is_json() {
        return roles.iter().try_for_each(|role| {
            output.json(&json!({
                "name": role.name,
                "read": role.read,
                "write": role.write,
                "observe": role.observe,
            }))
        });
    }

    let mut rows = vec![
        row(["ROLE", "READS", "WRITES", "OBSERVES"]),
        row([ADMIN, "all keys", "all keys", "yes, plus all admin operations"]),
        row([OBSERVER, "", "", "yes"]),
        row([READER, "all keys", "", ""]),
    ];

    let prefixes = roles.iter().flat_map(|role| role.read.iter().chain(&role.write));
    let format = PrefixFormat::of(look, is_ascii(prefixes)).await;
    rows.extend(roles.into_iter().map(|role| {
        let observes = if role.observe { "yes" } else { "" };
        vec![role.name, format.list(&role.read), format.list(&role.write), observes.to_owned()]
    }));
    output.table(&rows)
}

/// `kvstore token ...`.
#[derive(Subcommand)]
pub(super) enum TokenCommand {
    /// List tokens (secrets are not shown)
    List(InspectArgs),
    /// Create a token for a user
    Create {
        /// Name of the user
        user: String,
        /// Time until the token expires, such as 90d, 12h or 15m [default: never]
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<u32>,
        /// Instead of printing the token, write `token`, `header` and `ca.crt` to this security
        /// directory, readable only by its owner
        #[arg(long, value_name = "DIRECTORY")]
        out: Option<PathBuf>,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Revoke a token immediately
    Revoke {
        /// The token itself, or its id as shown by `kvstore token list`
        id: String,
        #[command(flatten)]
        look: InspectArgs,
    },
}

impl TokenCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::List(look) => list_tokens(&look, output).await,
            Self::Create { user, ttl, out, look } => {
                if let Some(directory) = &out {
                    check_replaceable(directory, look.connection.authorities())?;
                }

                let token = make_token(rand::random());
                let request = AddTokenRequest {
                    user: user.clone(),
                    hash: TokenHash::of(&token).as_bytes().to_vec().into(),
                    ttl_seconds: ttl.unwrap_or_default().into(),
                };
                let answer = look.connection.client().add_token(request).await?;
                warn_pending_nodes(&answer.pending);
                let id = answer.id;

                match out {
                    None => look.form.done(output, &token, &json!({ "id": id, "token": token })),
                    Some(directory) => {
                        write_secret(&directory, "token", &token)?;
                        write_secret(
                            &directory,
                            "header",
                            &format!("authorization: Bearer {token}"),
                        )?;
                        if let Some(authorities) = look.connection.authorities() {
                            let path = directory.join(CA);
                            fs::write(&path, authorities).map_err(|error| {
                                Error::Failed(format!("cannot write {}: {error}", path.display()))
                            })?;
                        }
                        let said =
                            format!("{} now contains token {id} for {user}", directory.display());
                        look.form.done(output, &said, &json!({ "id": id }))
                    }
                }
            }
            Self::Revoke { id, look } => {
                let id = token_id(&id)?;
                let request = DeleteTokenRequest { id: id.clone() };
                let answer = look.connection.client().delete_token(request).await?;
                done(&look, output, ("token", &id), answer.deleted, &answer.pending)
            }
        }
    }
}

/// Returns the token id for `text`, which is either an id or the token itself. A token is hashed
/// locally, so that the secret is neither sent nor printed.
fn token_id(text: &str) -> Result<String> {
    let text = text.trim();
    if text.starts_with(TOKEN) {
        return Ok(TokenHash::of(text).id());
    }
    if text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(text.to_ascii_lowercase());
    }
    Err(Error::Failed(format!(
        "nothing was revoked, because the argument is neither a token ({TOKEN}...) nor an id from `kvstore token list`; for a certificate, run `kvstore cert revoke`, and for a JWT, `kvstore user disable`"
    )))
}

/// Rejects an output directory in which `token create` would replace a file of another program.
fn check_replaceable(directory: &Path, authorities: Option<&[u8]>) -> Result<()> {
    let read = |name: &str| {
        let content = fs::read(directory.join(name)).ok().filter(|content| !content.is_empty())?;
        Some(String::from_utf8_lossy(&content).into_owned())
    };
    let (token, header) = (read("token"), read("header"));
    // If the directory has a token from an earlier run of this command, kvstore also wrote the CA
    // file there. Do not compare that file with the current CA, which may have been rotated since.
    let ca = read(CA).zip(authorities).filter(|_| token.is_none());
    let foreign = if token.is_some_and(|text| !text.starts_with(TOKEN)) {
        "token"
    } else if header.is_some_and(|text| !text.contains(&format!("Bearer {TOKEN}"))) {
        "header"
    } else if ca.is_some_and(|(ca, own)| !share_a_certificate(&ca, &String::from_utf8_lossy(own))) {
        CA
    } else {
        return Ok(());
    };
    Err(Error::Failed(format!(
        "{} was not written by kvstore and would be replaced; remove it or choose another --out",
        directory.join(foreign).display()
    )))
}

/// Writes a secret to a file that only its owner can read.
fn write_secret(directory: &Path, name: &str, secret: &str) -> Result<()> {
    let path = directory.join(name);
    let written = DirBuilder::new().recursive(true).mode(0o700).create(directory).and_then(|()| {
        // Remove any existing file first, because overwriting a file keeps its old permissions.
        let _ = fs::remove_file(&path);
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(format!("{secret}\n").as_bytes())
    });
    written.map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display())))
}

async fn list_tokens(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let tokens = look.connection.client().get_access(GetAccessRequest {}).await?.tokens;
    if look.form.is_json() {
        return tokens.iter().try_for_each(|token| {
            let ends = time(token.ends_ms);
            output.json(&json!({ "id": token.id, "user": token.user, "ends": ends }))
        });
    }
    let mut rows = vec![row(["TOKEN", "USER", "ENDS", "ADDED", "BY"])];
    rows.extend(tokens.into_iter().map(|token| {
        let ends = if token.ends_ms == 0 { None } else { time(token.ends_ms) };
        let added = token.changed.unwrap_or_default();
        let at = time(added.at_ms).unwrap_or_default();
        vec![token.id, token.user, ends.unwrap_or_else(|| "never".to_owned()), at, added.by]
    }));
    output.table(&rows)
}

/// `kvstore whoami`.
pub(super) async fn who_am_i(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let who = look.connection.client().who_am_i(WhoAmIRequest {}).await?;
    let ends = Some(who.ends_ms).filter(|ends| *ends > 0).and_then(time);
    if look.form.is_json() {
        return output.json(&json!({
            "user": who.user,
            "credential": who.credential,
            "read": who.read,
            "write": who.write,
            "observe": who.observe,
            "admin": who.admin,
            "ends": ends,
        }));
    }

    let user =
        if who.user.is_empty() { "none: authentication is disabled".to_owned() } else { who.user };
    let format = PrefixFormat::of(look, is_ascii(who.read.iter().chain(&who.write))).await;
    let keys = |prefixes: &[String]| match prefixes {
        [] => "no keys".to_owned(),
        [all] if all.is_empty() => "all keys".to_owned(),
        some => format.list(some),
    };
    let yes = |is: bool| if is { "yes" } else { "no" };

    let mut rows = vec![
        pair("user", user),
        pair("known by", who.credential),
        pair("reads", keys(&who.read)),
        pair("writes", keys(&who.write)),
        pair("observes", yes(who.observe)),
        pair("admin", yes(who.admin)),
    ];
    rows.extend(ends.map(|ends| pair("until", ends)));
    output.table(&rows)
}

/// Formats a Unix time in milliseconds as RFC 3339. Returns `None` for 0, which means unset.
pub(super) fn time(millis: u64) -> Option<String> {
    let millis = i64::try_from(millis).ok().filter(|millis| *millis > 0)?;
    let time = jiff::Timestamp::from_millisecond(millis).ok()?;
    Some(time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}

//! `lease`: grants, renews, revokes and inspects leases.
//!
//! Lease ids are strings in JSON output, because many JSON tools round 63-bit numbers.

use kvstore_core::access::ANONYMOUS;
use kvstore_net::proto::admin::{GetAccessRequest, RevokeLeasesRequest};
use kvstore_net::proto::v1::{
    GetLeaseRequest, GrantLeaseRequest, Lease, ListLeasesRequest, RenewLeasesRequest,
    RevokeLeaseRequest,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::args::{Connection, OutputArgs, lease_id, ttl};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, count, print_message, visible};
use serde_json::{Value, json};

use super::confirmation::{ConfirmationArgs, Preview};

/// `kvstore lease`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Create a lease and print its id
    Grant {
        /// Time until the lease expires unless it is renewed, in seconds or as 90s, 15m, 12h, 7d
        #[arg(value_parser = ttl)]
        ttl: u32,
        /// Idempotency key: a retry with the same id within 10 minutes returns the same lease
        #[arg(long, value_name = "ID")]
        request_id: Option<String>,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Restart the TTLs of leases once; exit with 3 if any has ended
    Renew {
        /// The ids of the leases
        #[arg(value_name = "ID", required = true, value_parser = lease_id)]
        ids: Vec<u64>,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Renew a lease until Ctrl-C; exit with 3 if the lease is lost
    KeepAlive {
        /// The lease's id
        #[arg(value_parser = lease_id)]
        id: u64,
        #[command(flatten)]
        connection: Connection,
    },
    /// End a lease, or all leases of one owner, and delete their keys. Exits with 3 if there is no
    /// such lease or owner
    Revoke {
        /// The lease's id
        #[arg(value_parser = lease_id, required_unless_present_any = ["owner", "no_owner"], conflicts_with = "dry_run")]
        id: Option<u64>,
        /// Revoke all leases of this user; needs the admin permission
        #[arg(long, value_name = "NAME", conflicts_with = "id")]
        owner: Option<String>,
        /// Revoke all leases that were granted without authentication; needs the admin permission
        #[arg(long, conflicts_with_all = ["id", "owner"])]
        no_owner: bool,
        #[command(flatten)]
        confirmation: ConfirmationArgs,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show a lease's remaining time and its keys
    Show {
        /// The lease's id
        #[arg(value_parser = lease_id)]
        id: u64,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// List your leases; administrators see all leases
    List {
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

impl Command {
    pub(super) const fn connection(&self) -> &Connection {
        match self {
            Self::Grant { connection, .. }
            | Self::Renew { connection, .. }
            | Self::KeepAlive { connection, .. }
            | Self::Revoke { connection, .. }
            | Self::Show { connection, .. }
            | Self::List { connection, .. } => connection,
        }
    }

    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Grant { ttl, request_id, form, connection } => {
                let request = GrantLeaseRequest { ttl, request_id };
                let id = connection.client().grant_lease(request).await?.id;
                let text = output.notation.lease(id);
                form.done(output, &text, &json!({ "id": id.to_string() }))
            }
            Self::Renew { ids, form, connection } => {
                renew(&connection.client(), ids, &form, output).await
            }
            Self::KeepAlive { id, connection } => {
                let client = connection.client();
                let lease = client.resume_lease(id).await?;
                Err(lease.keep_alive().await.into())
            }
            Self::Revoke { id: None, owner, no_owner, confirmation, form, connection } => {
                assert_ne!(owner.is_some(), no_owner, "clap requires exactly one selection");
                let owner = owner.unwrap_or_default();
                let dry_run = confirmation.dry_run;
                let client = connection.client();
                if !dry_run && !confirmation.yes {
                    confirm_revocation(&client, &owner, &confirmation).await?;
                }

                let mut leases = 0;
                revoke_all(&client, &owner, dry_run, &mut leases).await?;
                if leases == 0 && !no_owner {
                    require_user(&client, &owner).await?;
                }

                let verb = if dry_run { "would revoke" } else { "revoked" };
                let text = format!("{verb} {}", count(leases, "lease", "leases"));
                form.done(output, &text, &json!({ "leases": leases, "dryRun": dry_run }))
            }
            Self::Revoke { id: Some(id), form, connection, .. } => {
                if !connection.client().revoke_lease(RevokeLeaseRequest { id }).await?.revoked {
                    let id = output.notation.lease(id);
                    let message = format!("LEASE_NOT_FOUND: lease {id} has ended or never existed");
                    return Err(Error::not_found(message));
                }
                form.done(output, "revoked", &json!({ "revoked": true }))
            }
            Self::Show { id, form, connection } => {
                show(&connection.client(), id, &form, output).await
            }
            Self::List { form, connection } => list(&connection.client(), &form, output).await,
        }
    }
}

async fn confirm_revocation(
    client: &Client,
    owner: &str,
    options: &ConfirmationArgs,
) -> Result<()> {
    let preview =
        Preview::<u64>::collect(async |leases| revoke_all(client, owner, true, leases).await)
            .await?;
    if preview.is_empty() {
        return Ok(());
    }

    let leases = preview.amount(preview.found, "lease", "leases");
    let whose =
        if owner.is_empty() { "without an owner".to_owned() } else { format!("of {owner:?}") };
    options.confirm(&format!("revoke {leases} {whose}, and delete the attached keys"))
}

/// Fails if `owner`, who has no leases, is not a user either, because the name is probably mistyped.
async fn require_user(client: &Client, owner: &str) -> Result<()> {
    let users = client.get_access(GetAccessRequest {}).await?.users;
    if owner == ANONYMOUS || users.iter().any(|user| user.name == owner) {
        return Ok(());
    }
    Err(Error::not_found(format!(
        "there is no user {owner}, and no lease has that owner; see `kvstore lease list`"
    )))
}

/// Revokes or only counts the leases of `owner`, and adds each page's number to `leases`.
async fn revoke_all(
    client: &Client,
    owner: &str,
    dry_run: bool,
    leases: &mut u64,
) -> Result<(), Failure> {
    let mut request =
        RevokeLeasesRequest { owner: Some(owner.to_owned()), dry_run, ..Default::default() };
    loop {
        let page = client.revoke_leases(request.clone()).await?;
        *leases += page.leases;
        if page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

async fn renew(
    client: &Client,
    ids: Vec<u64>,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let response = client.renew_leases(RenewLeasesRequest { ids }).await?;
    let ended: Vec<_> = response.ended.iter().map(u64::to_string).collect();
    if form.is_json() {
        output.json(&json!({ "ended": ended }))?;
    } else if ended.is_empty() {
        output.line("renewed")?;
    }
    if ended.is_empty() {
        return Ok(());
    }

    let ended: Vec<_> = response.ended.iter().map(|id| output.notation.lease(*id)).collect();
    let message =
        format!("LEASE_NOT_FOUND: these leases have ended or never existed: {}", ended.join(", "));
    Err(Error::not_found(message))
}

async fn show(client: &Client, id: u64, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let found = client.get_lease(GetLeaseRequest { id, keys: true }).await?;
    let lease = Lease { id, granted_ttl: found.granted_ttl, ttl: found.ttl, owner: found.owner };
    if form.is_json() {
        let mut object = to_json(&lease);
        object["keys"] = found.keys.into();
        object["moreKeys"] = found.more_keys.into();
        return output.json(&object);
    }
    output.line(&format!("ttl    {}s of {}s", lease.ttl, lease.granted_ttl))?;
    if !lease.owner.is_empty() {
        output.line(&format!("owner  {}", visible(&lease.owner, false)))?;
    }
    for key in &found.keys {
        output.line(&format!("key    {}", output.notation.key(key)))?;
    }
    if found.more_keys {
        output.finish()?;
        print_message(
            "the lease may have more keys; `kvstore scan --keys-only` shows each key's lease",
        );
    }
    Ok(())
}

/// Prints each page as it arrives, so the columns have fixed widths.
async fn list(client: &Client, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let row =
        |[id, ttl, granted, owner]: [&str; 4]| format!("{id:<19}  {ttl:<8}  {granted:<8}  {owner}");
    let mut page = client.list_leases(ListLeasesRequest::default()).await?;
    if !form.is_json() {
        output.line(&row(["ID", "TTL", "GRANTED", "OWNER"]))?;
    }

    loop {
        for lease in &page.leases {
            if form.is_json() {
                output.json(&to_json(lease))?;
            } else {
                let (ttl, granted) = (format!("{}s", lease.ttl), format!("{}s", lease.granted_ttl));
                let id = output.notation.lease(lease.id);
                output
                    .line(row([&id, &ttl, &granted, &visible(&lease.owner, false)]).trim_end())?;
            }
        }

        if page.next_page_token.is_empty() {
            return Ok(());
        }
        page = client
            .list_leases(ListLeasesRequest { limit: None, page_token: page.next_page_token })
            .await?;
    }
}

fn to_json(lease: &Lease) -> Value {
    let Lease { id, granted_ttl, ttl, owner } = lease;
    json!({ "id": id.to_string(), "ttl": ttl, "grantedTtl": granted_ttl, "owner": owner })
}

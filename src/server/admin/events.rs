//! Lists the cluster's events, and records restores.

use kvstore_core::access::{Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::events::{Event, EventKind};
use kvstore_net::proto::admin::{
    ClusterEvent, ListEventsRequest, ListEventsResponse, RecordRestoreRequest,
    RecordRestoreResponse,
};

use super::handlers::Handler;
use super::{CLUSTER, etcd_events};

/// The default number of events in a response.
const LIMIT_DEFAULT: u32 = 100;

/// The maximum number of events in a response.
const LIMIT_MAX: u32 = 1_000;

impl Handler<'_> {
    pub(super) async fn list_events(
        &self,
        request: ListEventsRequest,
    ) -> Result<ListEventsResponse> {
        self.admin.api.authorize(&self.caller, Permission::Observe).map(drop)?;
        let limit = limit(request.limit)?;
        let kinds = kinds(&request.kinds)?;

        let mut list = self.member("events")?.node()?.list_events(&kinds).await?;
        list.events.retain(|event| event.time_ms >= request.since_ms);

        // An admin needs a current user list, which a node without a quorum may lack.
        let is_admin = self.admin.api.authorize(&self.caller, Permission::Admin).is_ok();
        if !is_admin && allow(&self.caller, Permission::Admin).is_ok() {
            let warning =
                "users and keys are hidden, because this node cannot confirm the admin role";
            list.warnings.push(warning.to_owned());
        }

        let is_etcd = self.admin.api.is_etcd_mode();
        let response = ListEventsResponse {
            truncated: list.events.len() > limit,
            events: list
                .events
                .into_iter()
                .take(limit)
                .map(|it| encode(it, is_admin, is_etcd))
                .collect(),
            warning: list.warnings.join("; "),
        };
        Ok(response)
    }

    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    pub(super) async fn record_restore(
        &self,
        request: RecordRestoreRequest,
    ) -> Result<RecordRestoreResponse> {
        let RecordRestoreRequest { source, prefix, written, deleted, complete, .. } = request;
        let (outcome, verb) =
            if complete { ("complete", "ended") } else { ("interrupted", "failed") };
        let keys = if written == 1 { "key" } else { "keys" };
        let text =
            format!("a live restore {verb} after writing {written} {keys} and deleting {deleted}");
        let event = Event::new(EventKind::Restore, &text)
            .with("outcome", outcome)
            .with("written", written)
            .with("deleted", deleted)
            .with_restricted("source", &source)
            .with_restricted("prefix", &prefix);

        self.begin(CLUSTER, &full_text(&event)).map(drop)?;
        self.member("events")?.node()?.events().record(event);
        Ok(RecordRestoreResponse::default())
    }

    /// Records a step of a restore into an empty cluster.
    pub(super) fn record_restore_step(&self, step: &str, text: &str) {
        if let Some(events) = self.admin.api.events() {
            events.record(Event::new(EventKind::Restore, text).with("step", step));
        }
    }

    /// Records the end of a restore into an empty cluster.
    pub(super) fn record_restore_end(&self, is_aborted: bool) {
        if is_aborted {
            self.record_restore_step("aborted", "the restore of a backup was aborted");
        } else {
            self.record_restore_step("done", "the restore of a backup ended");
        }
    }
}

fn limit(limit: u32) -> Result<usize> {
    match limit {
        0 => Ok(LIMIT_DEFAULT as usize),
        1..=LIMIT_MAX => Ok(limit as usize),
        _ => {
            let message = format!("limit is {limit}; it must be at most {LIMIT_MAX}");
            Err(Error::new(Reason::InvalidRequest, message).with("field", "limit"))
        }
    }
}

/// Returns each named kind once, or all kinds if `names` is empty.
fn kinds(names: &[String]) -> Result<Vec<EventKind>> {
    let known = EventKind::ALL.map(EventKind::name);
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        let unknown: String = unknown.chars().take(64).collect();
        let message =
            format!("{unknown:?} is not a kind of event; the kinds are {}", known.join(", "));
        return Err(Error::new(Reason::InvalidRequest, message).with("field", "kinds"));
    }

    let is_named = |kind: &EventKind| names.is_empty() || names.iter().any(|it| it == kind.name());
    Ok(EventKind::ALL.into_iter().filter(is_named).collect())
}

/// Returns the description for admins, which includes keys.
fn full_text(event: &Event) -> String {
    if event.restricted.is_empty() {
        return event.text.clone();
    }
    format!("{}: {}", event.text, event.describe_restricted())
}

fn encode(mut event: Event, is_admin: bool, is_etcd: bool) -> ClusterEvent {
    let mut message = ClusterEvent {
        text: match (is_admin, is_etcd) {
            (true, true) => etcd_events::describe(&mut event),
            (true, false) => full_text(&event),
            (false, _) => event.text,
        },
        time_ms: event.time_ms,
        ..Default::default()
    };
    event.kind.name().clone_into(&mut message.kind);
    message.node = event.node;
    message.details.extend(event.details);

    if is_admin {
        message.user = event.user;
        message.details.extend(event.restricted);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_admins_see_users_and_keys() {
        let event = Event::new(EventKind::RangeDelete, "deleted 2 keys")
            .by("ada")
            .with("deleted", 2)
            .with_restricted("prefix", "secret/");

        let full = encode(event.clone(), true, false);
        assert_eq!(full.text, r#"deleted 2 keys: prefix "secret/""#);
        assert_eq!((full.user.as_str(), full.details["prefix"].as_str()), ("ada", "secret/"));

        let redacted = format!("{:?}", encode(event, false, true));
        assert!(redacted.contains("deleted 2 keys"), "{redacted}");
        assert!(!redacted.contains("ada") && !redacted.contains("secret"), "{redacted}");
    }

    #[test]
    fn invalid_selections_are_rejected() {
        assert!(limit(LIMIT_MAX + 1).is_err());
        assert!(kinds(&["elections".to_owned()]).is_err_and(|it| it.message().contains("restore")));

        let repeated = ["alarm", "alarm"].map(str::to_owned);
        assert_eq!(kinds(&repeated).expect("valid"), [EventKind::Alarm]);
    }
}

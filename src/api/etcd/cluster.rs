//! The Cluster service, which lists the members. Clients replace their endpoints with the listed
//! URLs.
//!
//! A member that does not vote is listed as a learner, so that the list shows how many failures the
//! cluster tolerates. Unlike etcd's learners, such a member serves all key requests by forwarding
//! them. clientv3's `Sync` drops learners from its endpoints, which saves that hop.

use kvstore_core::access::Permission;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_net::proto::etcd::etcdserverpb::cluster_server::Cluster;
use kvstore_net::proto::etcd::etcdserverpb::{Member, MemberListRequest, MemberListResponse};
use tokio::time::timeout_at;
use tonic::{Request, Response};

use super::errors::to_status;
use super::{EtcdService, Reply, etcd_methods, member_id};
use crate::etcd_mode::EtcdMember;

impl Cluster for EtcdService {
    etcd_methods! {
        member_list(MemberListRequest) -> MemberListResponse = serve_member_list;
    }
}

impl EtcdService {
    async fn serve_member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Reply<MemberListResponse> {
        let (request, call) = self.monitoring_call(request)?;
        self.authorize(&call.caller, Permission::Known)?;

        if request.linearizable {
            let node = self.node().map_err(to_status)?;
            let timed_out = || {
                Error::new(
                    Reason::DeadlineExceeded,
                    "no quorum has confirmed the member list in time",
                )
            };
            let confirmed = timeout_at(call.deadline, node.meta().confirmed()).await;
            confirmed.unwrap_or_else(|_| Err(timed_out())).map_err(to_status)?;
        }

        let members = self.api.etcd_members().map_err(to_status)?;
        let members = members.into_iter().map(describe).collect();
        // As in etcd, this header has no revision.
        Ok(Response::new(MemberListResponse { header: self.header(0), members }))
    }

    /// Returns this node, once it has joined its cluster.
    pub(super) fn node(&self) -> Result<&Node> {
        let no_member = || Error::new(Reason::NotServing, "this server is not a cluster member");
        Ok(self.api.0.cluster.as_member().ok_or_else(no_member)?.node()?)
    }
}

/// A member that has not published its URL yet has no client URLs, like an unstarted member of etcd.
fn describe(member: EtcdMember) -> Member {
    let has_tls = member.client_url.as_ref().is_some_and(|url| url.starts_with("https:"));
    let scheme = if has_tls { "https" } else { "http" };

    Member {
        id: member_id(&member.name.0),
        name: member.name.0,
        peer_ur_ls: vec![format!("{scheme}://{}", member.peer_address)],
        client_ur_ls: member.client_url.into_iter().collect(),
        is_learner: !member.is_voter,
    }
}

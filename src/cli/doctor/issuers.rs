//! Reports unfit CAs in the command's own `ca.crt`. The command still trusts them, because an
//! operator needs it to repair the cluster.

use kvstore_net::tls::Trust;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::Connection;

use crate::findings::Finding;

pub(super) fn check(connection: &Connection) -> Option<Finding> {
    let unfit = Trust::unfit_issuers_in(connection.authorities()?, SystemClock.now());
    let first = unfit.map_or_else(|error| Some(error.to_string()), |all| all.into_iter().next())?;

    let text = format!("in this command's ca.crt, {first}");
    let remedy =
        "remove or replace that CA, because other clients reject the nodes that it has signed";
    Some(Finding::warn("unfit_local_ca", &[], text, remedy))
}

//! Reports unfit CAs in the command's own `ca.crt`. The command still trusts them, because an
//! operator needs it to repair the cluster.

use crate::cli::args::Connection;
use crate::cli::findings::Finding;
use crate::net::tls::Trust;
use crate::util::time::{Clock as _, SystemClock};

pub(super) fn check(connection: &Connection) -> Option<Finding> {
    let unfit = Trust::unfit_issuers_in(connection.authorities()?, SystemClock.now());
    let first = unfit.map_or_else(|error| Some(error.to_string()), |all| all.into_iter().next())?;

    let text = format!("in this command's ca.crt, {first}");
    let remedy =
        "remove or replace that CA, because other clients reject the nodes that it has signed";
    Some(Finding::warn("unfit_local_ca", &[], text, remedy))
}

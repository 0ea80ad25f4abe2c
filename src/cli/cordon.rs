//! `node cordon`, which succeeds only if the node is safe to stop.

use kvstore_net::proto::admin::CordonNodeRequest;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::Output;
use serde_json::json;

use super::admin::InspectArgs;

pub(super) async fn run(
    id: &str,
    force: bool,
    look: &InspectArgs,
    output: &mut Output,
) -> Result<()> {
    let mut request = CordonNodeRequest::default();
    id.clone_into(&mut request.id);
    request.force = force;

    let is_safe = look.connection.client().cordon_node(request).await?.safe_to_stop;
    if !is_safe && !force {
        return Err(Error::Failed(format!(
            "{id} is cordoned, but the contacted node runs an earlier release, which does not check whether {id} is safe to stop; use an upgraded node as --endpoint, or check with `kvstore doctor` and add --force"
        )));
    }

    let text = format!("{id} is cordoned; its leaders are moving to other nodes");
    let warning = force.then_some("the quorums were not checked, because of --force");
    look.form.done(output, &text, &json!({ "node": id, "cordoned": true, "warning": warning }))
}

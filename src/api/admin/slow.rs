//! The admin view of this node's slow request log.

use kvstore_core::telemetry::{SlowCall, Stages};
use kvstore_net::proto::admin::{self, ListSlowResponse};

use crate::Api;

impl Api {
    /// Lists the slowest calls of the last hour, the slowest first.
    pub fn slow_calls(&self) -> ListSlowResponse {
        let calls = self.0.slow.calls_with_users().into_iter().map(encode_call);
        ListSlowResponse { node: self.0.node.id.clone(), calls: calls.collect() }
    }
}

fn encode_call((call, user): (SlowCall, String)) -> admin::SlowCall {
    admin::SlowCall {
        op: call.op.label().to_owned(),
        key: call.key,
        more_keys: u32::try_from(call.more_keys).unwrap_or(u32::MAX),
        began_ms: call.began.as_millis(),
        seconds: call.took.as_secs_f64(),
        stages: call.stages.map(encode_stages),
        reason: call.reason.unwrap_or_default().to_owned(),
        user,
    }
}

fn encode_stages(stages: Stages) -> admin::WriteStages {
    admin::WriteStages {
        queue_seconds: stages.queue.as_secs_f64(),
        log_seconds: stages.log.as_secs_f64(),
        majority_seconds: stages.majority.as_secs_f64(),
        apply_seconds: stages.apply.as_secs_f64(),
    }
}

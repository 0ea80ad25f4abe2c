//! Tests `kvstore.security.client-certificates: required`.

use kvstore_net::proto::etcd::etcdserverpb::AuthenticateRequest;
use kvstore_net::proto::etcd::etcdserverpb::auth_client::AuthClient;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use tonic::Code;
use tonic::transport::Channel;

use super::pki::node;
use super::site::{Site, connect, with_token};
use crate::support::node::put;
use crate::support::process::Program;

const REQUIRED: &str = "kvstore.security.client-certificates=required";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_or_password_needs_a_certificate_but_probes_and_the_operator_do_not() {
    let site = Site::start(&[REQUIRED]);
    let token = site.token();
    let unbound = site.ca.issue(node("no-user"));

    for url in [&site.server.grpc, &site.etcd] {
        let call = async |channel| {
            if *url == site.etcd {
                let login = AuthenticateRequest { name: "admin".into(), password: token.clone() };
                return AuthClient::new(channel).authenticate(login).await.map(drop);
            }
            KvServiceClient::new(channel).put(with_token(&token, put("k", "1"))).await.map(drop)
        };

        let plaintext = Channel::from_shared(url.clone()).expect("an address").connect_lazy();
        for channel in [plaintext, connect(url, &site.config(None)).await.expect("TLS")] {
            let status = call(channel).await.expect_err("no certificate");
            assert_eq!(status.code(), Code::Unauthenticated);
            assert!(status.message().contains("requires a client certificate"), "{status}");
        }
        call(site.open(url, &unbound).await).await.expect("both credentials");
    }

    for (url, path, status) in [
        (&site.server.http, "/api/v1/json/k", 401),
        (&site.server.http, "/actuator/prometheus", 401),
        (&site.server.http, "/actuator/health/readiness", 200),
        (&site.etcd, "/metrics", 401),
        (&site.etcd, "/readyz", 200),
    ] {
        let request = reqwest::Client::new().get(format!("{url}{path}")).bearer_auth(&token);
        assert_eq!(request.send().await.expect("a response").status(), status, "{path}");
    }
}

#[test]
fn setting_is_rejected_without_required_security() {
    let directory = tempfile::tempdir().expect("a directory");
    let optional = [REQUIRED, "kvstore.security.dir=.", "kvstore.security.required=false"];
    for settings in [&[REQUIRED][..], &optional] {
        let log = Program::try_start(directory.path(), settings).err().expect("no start");
        assert!(log.contains("needs kvstore.security.dir"), "{log}");
    }
}

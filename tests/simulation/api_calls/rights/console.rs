//! Tests what the console's login page needs from the authentication layer.

use super::*;

async fn send(
    node: &Guarded,
    caller: char,
    request: ::http::request::Builder,
) -> Response<tonic::body::Body> {
    let request = request.header(header::ACCEPT, "text/html").body(tonic::body::Body::empty());
    node.channel_for(caller).call(request.expect("a request")).await.expect("it always answers")
}

#[tokio::test]
async fn files_load_while_the_user_list_is_stale_or_missing() {
    let node = Guarded::new();
    let access = &node.bench.cluster.access;
    access.freshness.trust_until(Some(Duration::ZERO));
    for is_missing in [false, true] {
        if is_missing {
            access.follow(None);
        }
        for caller in CALLERS.chars() {
            assert_eq!(send(&node, caller, Request::get("/")).await.status(), 200, "{caller}");
            assert_ne!(send(&node, caller, Request::get("/api/v1/whoami")).await.status(), 200);
        }
    }
}

#[tokio::test]
async fn basic_challenge_is_sent_for_rest_but_not_for_grpc_web() {
    let node = Guarded::new();
    for caller in "nwed".chars() {
        let rest = send(&node, caller, Request::get("/api/v1/whoami")).await;
        assert_eq!(rest.status(), 401);
        assert!(rest.headers()[header::WWW_AUTHENTICATE].as_bytes().starts_with(b"Basic "));
        for content_type in ["application/grpc-web+proto", "application/grpc-web-text"] {
            let request = Request::post("/kvstore.admin.v1.AdminService/WhoAmI");
            let web = send(&node, caller, request.header(header::CONTENT_TYPE, content_type)).await;
            assert_eq!(web.status(), 200);
            assert_eq!(web.headers()["grpc-status"], "16");
            assert!(!web.headers().contains_key(header::WWW_AUTHENTICATE));
        }
    }
}

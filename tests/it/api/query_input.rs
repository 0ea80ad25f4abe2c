//! Tests that filters, options and JSON, as users type them, work or get a message with the cause.

use crate::cli::documents::cli;
use crate::support::cli::{kvstore, program, run};
use crate::support::node::TestNode;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_warns_if_only_the_type_differs() {
    let node = TestNode::start().await;
    cli(&node, r#"put k {"active":"true","zip":"10115","price":1.5,"city":"दिल्ली"}"#).done();

    for (line, advice) in [
        ("scan --where active=true", r#"'/active="true"'"#),
        ("range --where price>+1", "'/price>1'"),
        ("ls --delimiter / --where zip=10115", r#"'/zip="10115"'"#),
        (
            "count --where active=true --where price>1 --where zip=10115",
            r#"'/active="true"' and --where '/zip="10115"'"#,
        ),
    ] {
        let ended = cli(&node, line);
        assert_eq!(ended.code, 0, "{line}");
        assert!(ended.err.contains(advice), "{line}: {}", ended.err);
    }

    assert_eq!(cli(&node, "ls --where active=true --where price>2").done(), "");
    assert_eq!(cli(&node, "ls other --where active=true").done(), "");
    assert_eq!(cli(&node, "ls --where price>.5 --where city=दिल्ली").done(), "k\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ls_lists_a_folder_level_across_pages() {
    let node = TestNode::start().await;
    let entry = |n| format!(r#"{{"key":"app/{n:04}/x","value":1}}"#);
    let entries: Vec<_> = (0..1_002).map(entry).collect();
    assert_eq!(kvstore(&node, &["batch", "-"], entries.join("\n").as_bytes()).code, 0);
    cli(&node, "put app/0001 1").done();
    let ls = |options: &str| cli(&node, &format!("ls app/ --delimiter /{options}")).done();

    assert_eq!(ls("").lines().count(), 1_003);
    assert_eq!(ls(" --limit 1001").lines().count(), 1_001);
    assert_eq!(ls(" --limit 3"), "app/0000/\napp/0001\napp/0001/\n");
    assert_eq!(ls(" --limit 1 --reverse -o json"), "{\"prefix\":\"app/1001/\"}\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_fields_may_be_separated_by_commas() {
    let node = TestNode::start().await;
    cli(&node, r#"put k {"name":1,"age":2,"a,b":3}"#).done();

    for fields in ["/name,/age,/a,b", "%2Fname%2C+%2fage&fields=/a%2Cb"] {
        let url = node.url(&format!("/api/v1/kv/range?values=json&fields={fields}"));
        let body = reqwest::get(url).await.expect("a response").text().await.expect("a body");
        assert!(body.contains(r#"{"/name":1,"/age":2,"/a,b":3}"#), "{fields}: {body}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_and_patch_errors_name_the_cause() {
    let node = TestNode::start().await;
    cli(&node, "put k {}").done();

    for (json, cause) in [
        (r#"{"value":NaN}"#, "no NaN"),
        ("{\n\"é\":-Infinity}", "no NaN or Infinity"),
        ("{\"id\":1,\r\n}", "trailing comma"),
    ] {
        for command in ["put k ", "patch k ", "txn --put k="] {
            let message = cli(&node, &format!("{command}{json}")).failed(1);
            assert!(message.contains(cause), "{command}: {message}");
        }

        let message = kvstore(&node, &["txn", "-"], json.as_bytes()).failed(1);
        assert!(message.contains(cause), "{message}");

        for path in ["json/k", "kv/k", "kv/k?values=json"] {
            let request = reqwest::Client::new().put(node.url(&format!("/api/v1/{path}")));
            let response = request.body(json).send().await.expect("a response");
            let body = response.text().await.expect("a body");
            assert!(body.contains(cause), "{path}: {body}");
        }
    }

    let message = cli(&node, r#"patch k [{"op":"add","path":"/a/b","value":1}]"#).failed(1);
    assert!(message.contains(r#"the parent "/a" is missing"#), "{message}");
}

#[test]
fn spring_style_options_select_profiles_and_set_properties() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("application-dev.yml");
    std::fs::write(file, "server.port: 18123").expect("writable");

    let mut command = program();
    command.current_dir(&directory).env("KVSTORE_PROFILE", "prod");
    command.args(["config", "--spring.profiles.active=dev", "--kvstore.grpc.port=19123"]);
    let ended = run(&mut command, b"");

    let settings = String::from_utf8_lossy(&ended.out);
    assert!(settings.contains("18123") && settings.contains("19123"), "{settings}{}", ended.err);
}

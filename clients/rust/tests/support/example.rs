// Evaluates to the function that runs a documentation example against the test node.
{
    mod node {
        include!("node.rs");
    }

    fn run(example: impl AsyncFnOnce(kvstore_client::Client) -> kvstore_client::Result<()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let example = async { tokio::time::timeout(node::TIMEOUT, example(node::client())).await };
        runtime.expect("a runtime").block_on(example).expect("in time").expect("no error");
    }

    run
}

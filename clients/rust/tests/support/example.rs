// Evaluates to a value whose `run` method runs a documentation example against the test node.
{
    use kvstore_client::{Client, Result};

    mod node {
        include!("node.rs");
    }

    struct Runner;

    impl Runner {
        fn run(self, example: impl AsyncFnOnce(Client) -> Result<()>) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let work = async { tokio::time::timeout(node::TIMEOUT, example(node::client())).await };
            runtime.expect("a runtime").block_on(work).expect("in time").expect("no error");
        }
    }

    Runner
}

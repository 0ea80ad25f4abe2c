// Evaluates to a value whose `run` method runs a documentation example against a new server.
{
    use kvstore_client::{Client, Result, TestServer};

    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

    struct Runner;

    impl Runner {
        fn run(self, example: impl AsyncFnOnce(Client) -> Result<()>) {
            let server = TestServer::start().expect("a server");
            let client = server.client().with_timeout(TIMEOUT);

            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let work = async { tokio::time::timeout(TIMEOUT, example(client)).await };
            runtime.expect("a runtime").block_on(work).expect("in time").expect("no error");
        }
    }

    Runner
}

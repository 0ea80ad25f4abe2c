//! `serve`: runs a node in this process. Prints a greeting if `kvstore` is run without a command.

use std::io::{IsTerminal as _, Write as _};
use std::path;

use kvstore_config::{Config, Engine, NodeSettings};
use kvstore_server as server;
use kvstore_tools::args::ConfigArgs;
use kvstore_tools::error::{Error, Result};

/// Serves a node until it is stopped.
pub(super) fn serve(args: ConfigArgs) -> Result<()> {
    run(&args.load().map_err(Error::of_settings)?)
}

/// Handles `kvstore` without a command: runs a node, after printing a greeting if on a terminal.
pub(super) fn serve_by_default(args: ConfigArgs) -> Result<()> {
    let settings = args.load().map_err(Error::of_settings)?;
    if std::io::stdout().is_terminal() {
        // An invalid configuration is reported when the node starts.
        let etcd = server::resolve_etcd_mode(&settings).ok().map(|settings| settings.config.etcd);
        let etcd_port = etcd.filter(|etcd| etcd.enabled).map(|etcd| etcd.port);
        // Ignore a closed terminal.
        let _ = writeln!(std::io::stderr(), "{}", greeting(&settings.config, etcd_port));
    }
    run(&settings)
}

fn run(settings: &NodeSettings) -> Result<()> {
    server::run_node(settings).map_err(Error::of_node)
}

fn greeting(config: &Config, etcd_port: Option<u16>) -> String {
    let data = &config.storage.data_dir;
    let data = match config.storage.engine {
        Engine::Memory => "memory only".to_owned(),
        _ => path::absolute(data).as_ref().unwrap_or(data).display().to_string(),
    };
    let address = config.server.address;
    let http = std::net::SocketAddr::new(address, config.server.port);
    let grpc = std::net::SocketAddr::new(address, config.grpc.port);
    let grpc = if config.grpc.enabled { format!(", gRPC on {grpc}") } else { String::new() };
    let etcd = etcd_port.map(|port| std::net::SocketAddr::new(address, port));
    let etcd = etcd.map_or_default(|etcd| format!(", the etcd API on {etcd}"));
    format!(
        "kvstore is running a node until Ctrl-C: HTTP on {http}{grpc}{etcd}.\n\
         Its data is in {data}.\n\
         Try in another terminal: kvstore put greeting '\"hello\"'. All commands: kvstore --help\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_says_what_runs_where() {
        let mut config = Config::default();
        config.storage.data_dir = "/srv/kv".into();
        let text = greeting(&config, None);
        for part in ["HTTP on 127.0.0.1:8080, gRPC on 127.0.0.1:9090", "in /srv/kv.", "--help"] {
            assert!(text.contains(part), "{text}");
        }
        config.storage.engine = Engine::Memory;
        assert!(greeting(&config, None).contains("in memory only"));
        assert!(greeting(&config, Some(2379)).contains(", the etcd API on 127.0.0.1:2379."));
    }
}

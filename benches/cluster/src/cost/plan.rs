//! The command-line options that only the cost benchmark has.

use std::path::PathBuf;

use crate::Outcome;
use crate::options::whole;

/// Release 0.4.0 splits larger clusters, and the placement of the new shards varies between runs.
const NODES_MAX: u64 = 3;

/// How much to measure, and what to do with the results.
#[derive(Debug, Clone)]
pub struct Plan {
    requests: Option<usize>,
    pub profiles: Option<PathBuf>,
    pub fails_on_growth: bool,
}

impl Plan {
    pub const fn new() -> Self {
        Self { requests: None, profiles: None, fails_on_growth: true }
    }

    /// Returns the requests to each node. A single node gets more by default, because its requests are
    /// fast, and so cheap that background work would dominate a short measurement.
    pub fn requests(&self, nodes: usize) -> usize {
        self.requests.unwrap_or(if nodes == 1 { 300 } else { 20 })
    }

    /// Applies an option. Returns false if it is not specific to the cost benchmark.
    pub fn take(&mut self, name: &str, value: &str) -> Outcome<bool> {
        match (name, value) {
            ("requests", _) => self.requests = Some(whole(value, 100_000)?),
            ("profile", _) => self.profiles = Some(value.into()),
            ("growth", "fail") => self.fails_on_growth = true,
            ("growth", "report") => self.fails_on_growth = false,
            ("growth", _) => return Err("must be fail or report".into()),
            ("nodes", _) => return whole(value, NODES_MAX).map(|_| false),
            ("rows" | "n" | "seed" | "dir" | "kvstore" | "set", _) => return Ok(false),
            _ => return Err("not an option of `cluster cost`".into()),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use crate::options::Options;

    #[test]
    fn options_without_an_effect_are_rejected() {
        let parse = |line: &str| Options::parse(line.split(' ').map(str::to_owned));
        for option in ["quick", "seconds=1", "clients=2", "svg=a", "nodes=4", "growth=no"] {
            assert!(parse(&format!("cost {option}")).is_err(), "{option}");
        }
        assert!(parse("requests=1").is_err());
        assert!(parse("cost nodes=1 kvstore=a,b growth=report rows=range-*").is_ok());
    }
}

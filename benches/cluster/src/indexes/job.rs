//! Parses the description of one run of the load generator.

use std::ops::Range;
use std::time::Duration;

use serde_json::Value;

use crate::Outcome;
use crate::documents::Documents;

/// What to run, and against which server.
pub struct Job {
    /// One of the names in `workloads.rs` and `plans.rs`.
    pub workload: String,
    /// A port of the loopback address.
    pub port: u16,
    /// PostgreSQL's statements, each with its name. Empty if the server is kvstore.
    pub statements: Vec<(String, String)>,
    pub documents: Documents,
    /// The positions of the documents that the workload stores, reads, overwrites or takes.
    pub positions: Range<u64>,
    pub callers: u64,
    /// The documents in one request of a load or a queue.
    pub batch: u32,
    /// The number of entries that the queue holds.
    pub backlog: u64,
    pub warm_up: Duration,
    pub duration: Duration,
    pub seed: u64,
}

impl Job {
    pub fn parse(json: &str) -> Outcome<Self> {
        let job: Value = serde_json::from_str(json)?;
        let number = |name: &str| job[name].as_u64().ok_or(format!("{name} must be a number"));
        let text = |name: &str| job[name].as_str().ok_or(format!("{name} must be a string"));

        let mut statements = Vec::new();
        for (name, sql) in job["statements"].as_object().ok_or("statements must be an object")? {
            let sql = sql.as_str().ok_or("each statement must be a string")?;
            statements.push((name.clone(), sql.to_owned()));
        }

        let bytes = usize::try_from(number("bytes")?)?;
        let is_descending = job["descending"].as_bool().ok_or("descending must be a boolean")?;
        let parsed = Self {
            workload: text("workload")?.to_owned(),
            port: u16::try_from(number("port")?)?,
            statements,
            documents: Documents::new(text("prefix")?, bytes, is_descending),
            positions: number("start")?..number("end")?,
            callers: number("callers")?,
            batch: u32::try_from(number("batch")?)?,
            backlog: number("backlog")?,
            warm_up: Duration::from_millis(number("warm_up_ms")?),
            duration: Duration::from_millis(number("duration_ms")?),
            seed: number("seed")?,
        };
        if parsed.positions.is_empty() || parsed.callers == 0 || parsed.batch == 0 {
            return Err("a job needs at least one document, one caller and a batch of one".into());
        }
        Ok(parsed)
    }
}

//! The command-line options that only the scaling benchmark has.

use std::path::PathBuf;

use super::shape::Shape;
use crate::Outcome;
use crate::options::whole;

/// The kernel rejects a quota below 1 ms, which is this share of the period.
const QUOTA_PERCENT_MIN: usize = 5;

/// The clusters to measure, and where the output goes.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The clusters, in ascending order of size.
    pub shapes: Vec<Shape>,
    /// Each node's share of one core.
    pub quota_percent: Option<usize>,
    pub cgroup: Option<PathBuf>,
    pub profiles: Option<PathBuf>,
}

impl Plan {
    pub fn new() -> Self {
        let shapes = shapes("3,4,6/2,6/6,9/3,9/9").expect("the default is valid");
        Self { shapes, quota_percent: Some(15), cgroup: None, profiles: None }
    }

    /// Applies an option. Returns false if it is not specific to the scaling benchmark.
    pub fn take(&mut self, name: &str, value: &str) -> Outcome<bool> {
        match name {
            "nodes" => self.shapes = shapes(value)?,
            "quota" if value == "none" => self.quota_percent = None,
            "quota" => match whole(value, 100_000)? {
                percent @ QUOTA_PERCENT_MIN.. => self.quota_percent = Some(percent),
                _ => return Err(format!("must be at least {QUOTA_PERCENT_MIN}, or none").into()),
            },
            "cgroup" => self.cgroup = Some(value.into()),
            "profile" => self.profiles = Some(value.into()),
            "systems" | "etcd" | "idle" | "watchers" => {
                return Err("does not apply to the scaling benchmark".into());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn shapes(list: &str) -> Outcome<Vec<Shape>> {
    let mut shapes: Vec<_> = list.split(',').map(Shape::parse).collect::<Outcome<_>>()?;
    shapes.sort_unstable();
    shapes.dedup();
    Ok(shapes)
}

#[cfg(test)]
mod tests {
    use crate::options::Options;

    #[test]
    fn options_of_the_other_mode_are_rejected() {
        let parse = |line: &str| Options::parse(line.split(' ').map(str::to_owned));
        for line in ["quota=15", "rows=group-*", "scaling idle=3", "scaling quota=4"] {
            assert!(parse(line).is_err(), "{line}");
        }
        let options =
            parse("scaling nodes=9/3/new,3,9/3,3 quota=none kvstore=a/k,b/k").expect("valid");
        assert_eq!(options.binaries.len(), 2);
        let plan = options.scaling.expect("the scaling mode");
        let shapes: Vec<_> = plan.shapes.iter().map(ToString::to_string).collect();
        assert_eq!(shapes, ["3", "9/3", "9/3/new"]);
        assert_eq!(plan.quota_percent, None);
    }
}

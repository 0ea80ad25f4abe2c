//! Expands placeholders in values: `${NODE_PORT:8080}` resolves to the environment variable
//! `NODE_PORT`, or else the key with that name, or else `8080`.
//!
//! As in Spring, a default may contain placeholders, `\${` escapes a literal `${`, and an
//! unresolved placeholder is an error.

/// Maximum nesting depth, which also stops self-referential keys.
const DEPTH_MAX: usize = 8;

/// Maximum number of placeholders expanded for one value, including nested ones.
const LOOKUPS_MAX: usize = 256;

/// Expands the placeholders in `text`. `lookup` returns the value for a name, which may itself
/// contain placeholders.
pub(super) fn resolve(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut lookups = 0;
    expand(text, lookup, 0, &mut lookups)
}

fn expand(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    depth: usize,
    lookups: &mut usize,
) -> Result<String, String> {
    let mut done = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        let (before, from) = rest.split_at(at);
        if let Some(before) = before.strip_suffix('\\') {
            done.push_str(before);
            done.push_str("${");
            rest = &from[2..];
            continue;
        }
        done.push_str(before);
        let Some(end) = closing(from) else {
            return Err("a placeholder starts with ${ but has no closing }".to_owned());
        };
        let (name, default) = split_name_and_default(&from[2..end]);
        rest = &from[end + 1..];
        *lookups += 1;
        if depth >= DEPTH_MAX || *lookups > LOOKUPS_MAX {
            return Err(format!(
                "${{{name}}} refers to itself or expands to too many placeholders"
            ));
        }
        let name = expand(name, lookup, depth + 1, lookups)?;
        let value = match (lookup(name.trim()), default) {
            (Some(value), _) => value,
            (None, Some(default)) => default.to_owned(),
            (None, None) => {
                return Err(format!(
                    "${{{name}}} is neither an environment variable nor a configuration key, and has no default"
                ));
            }
        };
        done.push_str(&expand(&value, lookup, depth + 1, lookups)?);
    }
    done.push_str(rest);
    Ok(done)
}

/// Returns the position of the `}` that closes the `${` at the beginning of `text`.
fn closing(text: &str) -> Option<usize> {
    let mut open = 0_usize;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => open += 1,
            b'}' if open == 1 => return Some(at),
            b'}' => open = open.saturating_sub(1),
            _ => {}
        }
    }
    None
}

/// Splits a placeholder into name and default at the first colon outside nested placeholders.
fn split_name_and_default(inside: &str) -> (&str, Option<&str>) {
    let mut open = 0_usize;
    for (at, byte) in inside.bytes().enumerate() {
        match byte {
            b'{' => open += 1,
            b'}' => open = open.saturating_sub(1),
            b':' if open == 0 => return (&inside[..at], Some(&inside[at + 1..])),
            _ => {}
        }
    }
    (inside, None)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        let value = match name {
            "HOST" => "n1",
            "REF" => "<${HOST}>",
            "LOOP" => "${LOOP}",
            "WHICH" => "HOST",
            _ => return None,
        };
        Some(value.to_owned())
    }

    #[test]
    fn placeholders_take_variables_keys_and_defaults() {
        for (text, resolved) in [
            ("plain", "plain"),
            ("${HOST}", "n1"),
            ("a-${HOST}-b", "a-n1-b"),
            ("${NONE:8080}", "8080"),
            ("${NONE:}", ""),
            ("${NONE:${HOST}}", "n1"),
            ("${NONE:http://x:1}", "http://x:1"),
            ("${REF}", "<n1>"),
            ("${${WHICH}}", "n1"),
            ("\\${HOST}", "${HOST}"),
            ("$HOST {x}", "$HOST {x}"),
        ] {
            assert_eq!(resolve(text, &lookup).as_deref(), Ok(resolved), "{text}");
        }
    }

    #[test]
    fn unresolvable_placeholders_are_errors() {
        for text in ["${NONE}", "${HOST", "${LOOP}", "${}"] {
            assert!(resolve(text, &lookup).is_err(), "{text}");
        }
        assert!(resolve(&"${HOST}".repeat(LOOKUPS_MAX + 1), &lookup).is_err());
    }

    proptest! {
        #[test]
        fn resolving_arbitrary_text_never_panics(text in "(\\$\\{|\\}|:|\\\\|HOST|REF|LOOP|é|[a-z]){0,40}") {
            let _ = resolve(&text, &lookup);
        }
    }
}

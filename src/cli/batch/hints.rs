//! Suggests conversion commands for input that `batch` cannot read: CSV, text listings, and records
//! without keys.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

const EXPECTED: &str = r#"expected an object such as {"key": "k", "value": 1}"#;

/// Returns the error message for a line that does not begin with an object.
pub(super) fn no_object(line: &str) -> String {
    if let Some((_, value)) = line.split_once('\t')
        && (value.starts_with("raw:") || serde_json::from_str::<IgnoredAny>(value).is_ok())
    {
        return format!(
            "{EXPECTED}; this is a text listing, use `kvstore scan` to export keys for `batch`"
        );
    }
    let delimiter =
        [',', ';', '\t'].into_iter().max_by_key(|sign| (line.matches(*sign).count(), *sign == ','));
    match delimiter
        .filter(|sign| line.contains(*sign) && !line.starts_with(['[', '{', ']', '}', ',']))
    {
        Some(delimiter) => format!("{EXPECTED}; to store CSV: {}", from_csv(line, delimiter)),
        None => EXPECTED.to_owned(),
    }
}

/// Returns a shell command that imports CSV with this `header`.
fn from_csv(header: &str, delimiter: char) -> String {
    let plain = |name: &&str| {
        !name.is_empty()
            && name.chars().all(|c| c.is_alphanumeric() || matches!(c, ' ' | '_' | '-'))
    };
    let names: Vec<&str> =
        header.split(delimiter).map(|name| name.trim().trim_matches('"')).filter(plain).collect();
    let named = |wanted| names.iter().find(|name| **name == wanted);
    let key = named("key").or(names.first()).unwrap_or(&"id");
    let value = if named("value").is_some() { r#"row["value"]"# } else { "row" };
    let option = match delimiter {
        ',' => "",
        ';' => r#", delimiter=";""#,
        _ => r#", delimiter="\t""#,
    };
    format!(
        r#"python3 -c 'import csv, json; [print(json.dumps({{"key": row["{key}"], "value": {value}}})) for row in csv.DictReader(open("FILE", encoding="utf-8-sig"){option})]' | kvstore batch"#
    )
}

/// Returns the error message for a record without a key.
pub(super) fn no_key(object: &str, in_array: bool) -> String {
    let first = Deserializer::from_str(object.trim_start_matches('{')).into_iter::<String>().next();
    let is_name = |name: &String| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let name = first.and_then(Result::ok).filter(is_name).unwrap_or_else(|| "id".to_owned());
    let each = if in_array { ".[] | " } else { "" };
    format!(
        r#"there is no "key"; to use another field as the key: jq -c '{each}{{key: (.{name} | tostring), value: .}}' FILE | kvstore batch"#
    )
}

/// The error message for an object whose fields are all objects.
pub(super) const KEYS_WITH_DOCUMENTS: &str = r#"there is no "key"; if the object maps keys to documents, use: jq -c 'to_entries[]' FILE | kvstore batch"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_input_suggests_a_conversion_command() {
        for (header, parts) in [
            ("id,name", [r#"row["id"], "value": row}"#, r#""utf-8-sig"))"#]),
            ("\"Artikel Nr\";Preis", [r#"row["Artikel Nr"]"#, r#"delimiter=";""#]),
            ("name\tkey\tvalue", [r#"row["key"], "value": row["value"]"#, r#"delimiter="\t""#]),
            ("it's,\"$(x)\"", [r#"row["id"]"#, "DictReader"]),
        ] {
            let hint = no_object(header);
            assert!(parts.iter().all(|part| hint.contains(part)), "{header}: {hint}");
        }
        assert_eq!(no_object("nonsense"), EXPECTED);
        assert!(no_object("car/1\t{\"seats\": 4}").contains("`kvstore scan`"));
    }

    #[test]
    fn records_without_keys_suggest_a_jq_command() {
        assert!(no_key(r#"{"sku": 5, "x": 1}"#, true).contains(".[] | {key: (.sku | tostring)"));
        assert!(no_key(r#"{"first name": 5}"#, false).contains("'{key: (.id | tostring)"));
    }
}

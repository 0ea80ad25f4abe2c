//! Reads the samples in `tests/fixtures/import`, and the forms in which people save such files.

use std::io::Cursor;

use clap::{Args as _, FromArgMatches as _};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use proptest::prelude::*;

use super::*;

const USERS: [&str; 2] = [
    r#"user/9007199254740992  {"id":9007199254740992,"name":"Zoë","city":"Köln","balance":1234.50}"#,
    r#"user/9007199254740993  {"id":9007199254740993,"name":"Lee, \"Bo\"","city":"Orléans","balance":-0.10}"#,
];

fn sample(name: &str) -> String {
    let path = format!("{}/../../tests/fixtures/import/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).expect("the sample exists")
}

/// Returns the entries of `input` with their line numbers, and all messages.
fn entries(arguments: &str, input: &[u8]) -> (Vec<(u64, Entry)>, String) {
    let command = InputOptions::augment_args(clap::Command::new("batch").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments.split_whitespace()).expect(arguments);
    let mut source = Source::new(InputOptions::from_arg_matches(&matches).expect(arguments));
    let (mut input, mut report, mut entries) = (Cursor::new(input), Report::default(), Vec::new());
    let read = source.inspect(&mut input).and_then(|()| {
        source.read(&mut input, &mut |event| {
            report.observe(&event);
            if let Event::Entry(position, entry) = event {
                entries.push((position.line, entry));
            }
            Ok(())
        })
    });
    if let Err(bad) = read {
        report.observe(&Event::Invalid(bad));
    }
    (entries, report.messages("in"))
}

/// Checks the entries of `input` as `--dry-run` shows them, and returns the messages.
#[track_caller]
fn assert_reads(arguments: &str, input: impl AsRef<[u8]>, expected: &[&str]) -> String {
    let (entries, messages) = entries(arguments, input.as_ref());
    let shown: Vec<_> = entries.iter().map(|(_, entry)| preview(entry, None)).collect();
    assert_eq!(shown, expected, "{}: {messages}", input.as_ref().escape_ascii());
    messages
}

/// Checks `text` with every line ending and Unicode encoding.
#[track_caller]
fn assert_reads_every_form(arguments: &str, text: &str, expected: &[&str]) {
    for text in [text.trim_end().to_owned(), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for input in [text.into_bytes(), marked.into_bytes(), little, big] {
            let messages = assert_reads(arguments, input, expected);
            assert!(!messages.contains("in:"), "{messages}");
        }
    }
}

#[test]
fn json_records_keep_their_digits() {
    for name in ["users.json", "users.ndjson"] {
        assert_reads_every_form("--key user/{id}", &sample(name), &USERS);
    }
    let wrapped = format!(r#"{{"total":2,"data":{},"next":null}}"#, sample("users.json"));
    assert_reads_every_form("--key user/{id} --records data", &wrapped, &USERS);
    assert_reads(
        "--key {a.b}/{c} --value v",
        r#"{"a":{"b":"x"},"c":1.0,"v":[1]}"#,
        &["x/1.0  [1]"],
    );
    assert_reads("--from map --key m/{key}", r#"{"a":1.50,"b":{}}"#, &["m/a  1.50", "m/b  {}"]);
}

#[test]
fn csv_is_read_as_spreadsheets_save_it() {
    let commas = sample("users.csv");
    let with = |delimiter: &str| {
        commas.replace(',', delimiter).replace(&format!("Lee{delimiter}"), "Lee,")
    };
    for text in [
        with(","),
        with(";"),
        with("\t"),
        with(", "),
        format!("sep=:\n{}", with(":")),
        format!("\"sep=;\"\n{}", with(";")),
        format!("Users, 2024;;;\n;;;\n{};;;\n", with(";")),
        format!("ID;;;\n{}", with(";")),
        commas.replace('\n', ",\n \n"),
    ] {
        assert_reads_every_form("--key user/{id}", &text, &USERS);
        let legacy = encoding_rs::WINDOWS_1252.encode(&text).0;
        assert_reads("--key user/{ID} --encoding windows-1252", legacy, &USERS);
    }
    assert_reads("--key user/{id} --numbers comma", with(";").replace('.', ","), &USERS);
    assert_reads("--key id --encoding windows-1251", b"id\n\xdf", &[r#"Я  {"id":"Я"}"#]);
    assert_reads("--key id", ",id\n0,a", &[r#"a  {"column1":0,"id":"a"}"#]);
}

#[test]
fn replacement_character_is_valid_text() {
    let expected = ["a  \"\u{fffd}\""];
    for text in ["k,v\na,\u{fffd}", "{\"k\":\"a\",\"v\":\"\u{fffd}\"}"] {
        let arguments = |encoding| format!("--key k --value v --encoding {encoding}");
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

        assert_reads_every_form("--key k --value v", text, &expected);
        assert_reads(&arguments("utf-8"), text, &expected);
        assert_reads(&arguments("utf-16le"), little, &expected);
        assert_reads(&arguments("gb18030"), encoding_rs::GB18030.encode(text).0, &expected);
    }
}

#[test]
fn csv_column_is_numeric_only_if_that_is_unambiguous() {
    for (option, [a, b], expected, warning) in [
        ("", ["1.50", ""], ["a  1.50", "b  null"], ""),
        ("", ["1.234", "0.125"], ["a  1.234", "b  0.125"], ""),
        ("", ["53111", "01067"], ["a  \"53111\"", "b  \"01067\""], "line 3 has \"01067\""),
        ("", ["1.234", "5"], ["a  \"1.234\"", "b  \"5\""], "--numbers point"),
        ("", ["1,5", "2,5"], ["a  \"1,5\"", "b  \"2,5\""], "--numbers comma"),
        ("--numbers point", ["1.234", "5"], ["a  1.234", "b  5"], ""),
        ("--numbers comma", ["1.234", "5"], ["a  \"1.234\"", "b  \"5\""], "line 2"),
        ("", ["12E3", "5"], ["a  \"12E3\"", "b  \"5\""], "--numbers point"),
        ("", ["1E+3", "1.5e3"], ["a  1E+3", "b  1.5e3"], ""),
        ("--numbers point", ["12E3", "5"], ["a  12E3", "b  5"], ""),
        ("--numbers none", ["1", ""], ["a  \"1\"", "b  \"\""], ""),
    ] {
        let messages = assert_reads(
            &format!("--key k --value v {option}"),
            format!("k;v\na;{a}\nb;{b}"),
            &expected,
        );
        assert!(
            messages.contains(warning) && messages.is_empty() == warning.is_empty(),
            "{messages}"
        );
    }
}

#[test]
fn etcd_values_and_leases_are_decoded() {
    let expected = [
        r#"/app/config  {"id":9007199254740993}"#,
        r#"/app/empty  raw """#,
        r#"/app/logo  raw "\x00\xff""#,
        r#"/app/name  raw "Zo\xc3\xab""#,
    ];
    assert_reads_every_form("--from etcd", &sample("etcd.json"), &expected);
    let leased = r#"{"id":4111120936232487691,"ttl":99,"granted-ttl":100} {"id":7,"ttl":-1}
        {"kvs":[{"key":"YQ==","value":"MQ==","lease":4111120936232487691},
        {"key":"Yg==","lease":7}, {"key":"Yw==","value":"Mw==","lease":"255"}],"more":true}"#;
    let messages = assert_reads("--from etcd", leased, &["a  1  (ttl 99)"]);
    assert!(messages.contains("timetolive ff") && messages.contains("incomplete"), "{messages}");
    assert_reads("--from etcd --lease-ttl 1m", leased, &["a  1  (ttl 99)", "c  3  (ttl 60)"]);
}

#[test]
fn consul_values_are_decoded() {
    let expected = ["app/  raw \"\"", "app/port  8080"];
    assert_reads_every_form("--from consul", &sample("consul.json"), &expected);
    let http = r#"[{"Key":"app/","Value":null},{"Key":"app/port","Flags":1,"Value":"ODA4MA=="}]"#;
    assert!(assert_reads("--from consul", http, &expected).contains("flags"));
}

#[test]
fn redis_types_and_ttls_are_decoded() {
    let expected = [
        r#"0/greeting  raw "abcd\n""#,
        r#"0/logo  raw "\x00\xff"  (ttl 600)"#,
        r#"0/user:1  {"name":"Zoë"}"#,
        r#"1/scores  [["bo",1.5]]"#,
    ];
    assert_reads_every_form(
        "--from redis-dump --key {db}/{key}",
        &sample("redis-dump.ndjson"),
        &expected,
    );
}

#[test]
fn wrangler_values_and_expirations_are_decoded() {
    let expected = [r#"flags  {"beta":true}"#, r#"logo  raw "\x00\xff"  (ttl 600)"#];
    assert_reads_every_form("--from wrangler", &sample("wrangler.json"), &expected);
    let bulk_get = "{\"a\": \"1\", \"b\": {\"value\": \"2\"}}\n\nSuccess!\n";
    assert_reads_every_form("--from wrangler", bulk_get, &["a  1", "b  2"]);
    let at = SystemClock.now().as_millis() / 1_000 + 3_600;
    let input = format!(r#"[{{"key":"a","value":"","expiration":{at}}}]"#);
    let ttl = entries("--from wrangler", input.as_bytes()).0[0].1.ttl;
    assert!(matches!(ttl, Some(3_000..=3_600)), "{ttl:?}");
}

#[test]
fn extended_json_becomes_plain_json() {
    let expected = [
        r#"65a1f0c2e4b0a1b2c3d4e5f6  {"_id":"65a1f0c2e4b0a1b2c3d4e5f6","at":"2024-01-02T03:04:05.000Z","total":19.90}"#,
        r#"9007199254740993  {"_id":9007199254740993,"at":["1969-12-31T23:59:58.500Z"],"total":{"$numberDouble":"NaN"}}"#,
        r#"00010203-0405-0607-0809-0a0b0c0d0e0f  {"_id":"00010203-0405-0607-0809-0a0b0c0d0e0f","name":"Zoë"}"#,
    ];
    assert_reads_every_form("--from mongoexport", &sample("mongoexport.ndjson"), &expected);
    let never = r#"{"_id":1,"at":{"$date":{"$numberLong":"253402300799999"}}}"#;
    assert_reads("--from mongoexport --value at", never, &[r#"1  "9999-12-31T23:59:59.999Z""#]);
    let deep = format!("{{\"_id\":1,\"a\":{}{}}}", "[".repeat(5_000), "]".repeat(5_000));
    assert!(assert_reads("--from mongoexport", deep, &[]).contains("nests deeper"));
}

#[test]
fn rest_map_is_accepted_only_as_the_sole_object() {
    let map = r#"{"a":"1","b":"{}"}"#;
    assert_reads("", map, &["a  1", "b  {}"]);
    for records in [format!("{map}\n{map}"), format!("[{map}]")] {
        assert!(assert_reads("", records, &[]).contains("no \"key\""));
    }
}

#[test]
fn export_without_its_option_is_recognized() {
    for name in
        ["etcd.json", "consul.json", "redis-dump.ndjson", "wrangler.json", "mongoexport.ndjson"]
    {
        let (format, _) = name.split_once('.').expect("an extension");
        assert!(
            assert_reads("", sample(name), &[]).contains(&format!("--from {format}")),
            "{name}"
        );
    }
}

#[test]
fn problems_are_reported_with_their_lines() {
    let cases: &[(&str, &[u8], &str)] = &[
        (
            "--key id",
            b"id,a\r\n\r\n1,\"x\r\ny\"\r\n1,z",
            "in:5: duplicate key \"1\", first in line 3",
        ),
        ("--key id", b"id,a\n ,x", "in:2: missing key"),
        ("--key id", b"id,a\n1,\"x\n2,y\n", "in:2: a quoted cell"),
        ("--key id", b"id,a\n1,\"x\n2,\"y\"\n", "in:2: a quoted cell"),
        ("--key id", b"id,a\n1,x,y", "in:2: expected 2 cells"),
        ("--key id", b"a,id\n1", "in:2: missing key"),
        ("--key id", b"id,a\n1,x\nid,a", "in:3: the row repeats"),
        ("--key id", b"id,a,a\n1,2,3", "in:1: two columns"),
        ("--key id", b"id;a\n9,0072E+15;x", "in:2: the key column"),
        ("--key id", b"sku;a\n1;x", "has \"sku\", \"a\""),
        ("--key id", b"id\n\xc3\xa9\n\xe9x", "in:3: the text is not valid UTF-8"),
        ("--key id", b"id\n\xc1\xee\xf0\xe8\xf1\n", "with --encoding"),
        ("--key id", b"id\nRen\xe9", "with --encoding"),
        ("--from kvstore-csv", b"key,name\na,\xc1\xee\xf0\xe8\xf1\n", "with --encoding"),
        ("--key id --encoding utf-8", b"id\n\xe9x", "in:2: the text is not valid"),
        ("--key id --encoding shift_jis", b"id\n\x82", "in:2: the text is not valid Shift_JIS"),
        ("--key id", b"\xff\xfei\0d\0\n\0\0\xd8a\0", "in:2: the text is not valid UTF-16LE"),
        ("--key column1 --no-header", b"a\0\n\0", "in:1: the text starts with a zero byte"),
        ("--key id", b"\n{\"id\":\"\xe9\"}", "in:2: column 8: the text is not valid UTF-8; name"),
        ("", b"{\"key\":\"\xe9\"}", "with --encoding"),
        ("--key id", b"PK\x03\x04", "workbook"),
        ("--from consul", b"", "the input is empty"),
        ("--from consul", b"\n", "the input is empty"),
        ("--key id", b"\xff\xfe\r\0\n\0", "the input is empty"),
        ("--key id", b"id,a\n9.0072e+15,x", "in:2: the key column"),
        ("", br#"{"items":[],"next_page_token":"t"}"#, "more keys follow"),
        ("--from wrangler", br#"{"a":{"value":null}}"#, "without --remote"),
        ("--from wrangler", br#"{"a":"\ufffdPNG"}"#, "may be corrupt"),
        ("--from wrangler", br#"[{"key":"a","value":"","expirationTtl":60}]"#, "expirationTtl"),
        ("--from wrangler", br#"[{"key":"a","value":"","expiration":3600}]"#, "a Unix time"),
        ("--from wrangler", br#"[{"key":"a","value":"","expiration_ttl":0}]"#, "at least 1"),
        ("--key id", b"{\"id\":1}\n{\"id\":null}", "in:2: missing key"),
        ("--key id", b"[{\"id\":1},{\"id\":\"1\"}]", "in:1: column 11: duplicate"),
        ("--key id", b"{\"data\":[{\"id\":1}]}", "--records \"data\""),
        ("--key id --records x", b"{\"data\":[]}", "no field \"x\""),
        ("--from etcd", b"{\"kvs\":[{\"key\":\"/w==\"}]}", "not UTF-8"),
        ("--from etcd", b"{\"kvs\":[{\"key\":\"YQ==\"}", "the end of the input"),
        ("--from etcd", b"{\"node\":{}}", "no \"kvs\""),
        ("--from consul", br#"[{"key":"a","value":"*"}]"#, "not base64"),
        ("--from wrangler", br#"{"key":"a","value":"1"}"#, "in an array"),
        (
            "--from wrangler",
            br#"[{"key":"a","value":"","expiration":1900000000000}]"#,
            "milliseconds",
        ),
    ];
    for (arguments, input, message) in cases {
        let (_, messages) = entries(arguments, input);
        assert!(messages.contains(message), "{}: {messages}", input.escape_ascii());
    }
}

#[test]
fn consul_lock_does_not_become_permanent() {
    let input =
        r#"[{"Key":"a","Value":"MQ==","Session":"adf4"},{"Key":"b","Value":"Mg==","Session":""}]"#;
    assert!(assert_reads("--from consul", input, &["b  2"]).contains("\"a\" is locked"));
    assert_reads("--from consul --lease-ttl 1m", input, &["a  1  (ttl 60)", "b  2"]);
}

#[test]
fn mongo_dates_are_utc_with_three_fractional_digits() {
    for (date, expected) in [
        (r#""2026-03-01T10:00:00Z""#, "2026-03-01T10:00:00.000Z"),
        (r#""2026-03-01T10:00:00.5Z""#, "2026-03-01T10:00:00.500Z"),
        (r#""2026-03-01T00:30:00+09:00""#, "2026-02-28T15:30:00.000Z"),
        (r#""2026-03-01T00:30:00.25-0130""#, "2026-03-01T02:00:00.250Z"),
        (r#""9999-12-31T23:59:59Z""#, "9999-12-31T23:59:59.000Z"),
        ("1000", "1970-01-01T00:00:01.000Z"),
    ] {
        let input = format!(r#"{{"_id":1,"at":{{"$date":{date}}}}}"#);
        assert_reads("--from mongoexport --value at", input, &[&format!("1  \"{expected}\"")]);
    }
}

/// Returns a REST scan with the keys 0, 1 and so on.
fn rest_scan(values: &[&str]) -> String {
    let line = |(key, value)| format!(r#"{{"key":"{key}","version":"7","value":{value}}}"#);
    values.iter().enumerate().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn rest_values_are_decoded_in_one_form() {
    let cases: &[(&str, &[&str], &[&str], &str)] = &[
        ("", &["\"10115\"", "null", "{}"], &["0  \"10115\"", "1  null", "2  {}"], ""),
        ("", &["\"true\"", "\"Bonn\""], &["0  \"true\"", "1  \"Bonn\""], ""),
        ("", &["\"5\"", "\"null\"", r#""\"5\"""#], &["0  5", "1  null", "2  \"5\""], ""),
        ("", &["\"10115\""], &["0  10115"], "--values json"),
        ("", &["\"{}\"", "{}"], &[], "in:2: the value of \"1\" is not in the same form"),
        ("", &["\"{}\"", "?"], &["0  {}"], "in:2: column"),
        ("", &["null"], &[], "there is no value"),
        ("--values json", &["\"10115\"", "\"{}\""], &["0  \"10115\"", "1  \"{}\""], ""),
        ("--values text", &["\"5\"", "{}"], &["0  5", "1  {}"], ""),
        ("--values text", &["\"Bonn\""], &[], "not JSON text"),
    ];
    for (arguments, values, expected, message) in cases {
        let messages = assert_reads(arguments, rest_scan(values), expected);
        assert!(messages.contains(message), "{values:?}: {messages}");
        assert_eq!(messages.is_empty(), message.is_empty(), "{messages}");
    }
    assert_reads("", r#"{"key":"k","version":7,"value":"5"}"#, &["k  \"5\""]);
}

#[test]
fn wrong_rest_form_is_reported_after_the_buffer_is_flushed() {
    let mut values = vec!["\"5\""; rest_values::BUFFERED_EVENTS_MAX];
    values.push("{}");
    let (read, messages) = entries("", rest_scan(&values).as_bytes());
    assert_eq!(read.len(), rest_values::BUFFERED_EVENTS_MAX);
    assert!(messages.contains("not in the same form"), "{messages}");
}

#[test]
fn short_csv_rows_are_padded_with_one_warning() {
    let expected = [r#"1  {"id":1,"n":5,"note":""}"#, r#"2  {"id":2,"n":null,"note":""}"#];
    let messages = assert_reads("--key id", "id,n,note\n1,5\n2", &expected);
    assert!(messages.starts_with("2 rows have fewer than 3 cells, first in line 2"), "{messages}");

    for stray in ["# note", "```", "(3 rows)", "2;Bob"] {
        let messages = assert_reads("--key id", format!("id,name\n{stray}"), &[]);
        assert!(messages.contains("in:2: expected 2 cells"), "{messages}");
    }
}

#[test]
fn csv_row_of_totals_is_imported_with_one_warning() {
    for (rows, warnings) in [
        ("Total,3", 1),
        ("GRAND TOTAL:,3\n,\n", 1),
        ("Total (2 items),3", 1),
        ("Summe,3\nb,1", 1),
        ("Totally,3", 0),
        ("Total Recall,3\nb,1", 0),
        ("b,total", 0),
    ] {
        let (read, messages) = entries("--key id", format!("id,total\na,3\n{rows}").as_bytes());
        assert_eq!(read[1].0, 3, "{rows}");
        assert_eq!(messages.matches("row of totals").count(), warnings, "{rows}: {messages}");
    }
}

#[test]
fn json_after_a_comment_is_rejected() {
    for comment in ["// name, id", "\u{feff}# users\r\n\r\n// more", "/* all\nusers */"] {
        for records in [r#"{"id":1}"#, "[\n {\n \"id\": 1}]"] {
            let input = format!("{comment}\n{records}");
            assert!(assert_reads("--key id", &input, &[]).contains("in:"), "{input}");

            for arguments in ["", "--key id --from json", "--from map"] {
                let messages = assert_reads(arguments, &input, &[]);
                assert!(messages.contains("does not allow comments"), "{arguments}: {messages}");
            }
        }
    }

    assert_reads("--key id --value v", "// users\nid,v\na,1", &["a  1"]);
    assert_reads("--key #id --value v", "#id,v\n{a},1", &["{a}  1"]);
}

#[test]
fn csv_booleans_are_converted_on_request() {
    let messages = assert_reads("--key id --value v", "id,v\n1,true", &["1  \"true\""]);
    assert!(messages.contains("--booleans"), "{messages}");

    let arguments = "--key id --value v --booleans";
    assert_reads(arguments, "id,v\n1,true\n2,FALSE\n3,", &["1  true", "2  false", "3  null"]);
    assert_reads(arguments, "id,v\n1,true\n2,maybe", &["1  \"true\"", "2  \"maybe\""]);
}

#[test]
fn list_of_key_fields_shows_the_template_syntax() {
    for input in ["user,role\na,b", "Title\nuser,role\na,b", r#"{"user":1,"role":2}"#] {
        let messages = assert_reads("--key user,role", input, &[]);
        assert!(messages.contains("--key '{user}/{role}'"), "{messages}");
    }
    assert_reads("--key a,b", "\"a,b\"\nx", &[r#"x  {"a,b":"x"}"#]);
    assert_reads("--key a,b --value c", "a,b;c\nx;1", &["x  1"]);
}

#[test]
fn csv_without_a_header_keeps_its_first_row() {
    let users = sample("users.csv");
    let (names, rows) = users.split_once('\n').expect("a header");
    assert_reads_every_form(&format!("--key user/{{id}} --columns {names}"), rows, &USERS);

    let numbered = "--no-header --key column1 --value column2";
    for input in ["1;a,b,c\n2;d", "\n1\ta,b,c\n2\td", "sep=:\n1:a,b,c\n2:d"] {
        assert_reads_every_form(numbered, input, &["1  \"a,b,c\"", "2  \"d\""]);
    }
    assert!(assert_reads(numbered, "1;2,5", &[]).contains("--delimiter"));
    assert_reads(&format!("{numbered} --delimiter ; --numbers comma"), "1;2,5", &["1  2.5"]);
    assert!(assert_reads("--key id", "1,a", &[]).contains("--columns"));
}

#[test]
fn records_can_be_in_a_nested_array() {
    let input =
        r#"{"hit":1,"hits":{"total":{"value":1},"hits":[{"_id":"a","_source":[1]}]},"z":0}"#;
    let arguments = "--key _id --value _source --records hits.hits";
    assert_reads(arguments, input, &["a  [1]"]);
    assert_reads(arguments, r#"{"hits":5,"hits.hits":[{"_id":"a","_source":1}]}"#, &["a  1"]);
    assert!(assert_reads("--key _id", input, &[]).contains("--records \"hits.hits\""));
}

#[test]
fn dynamodb_items_become_plain_json() {
    let arguments = "--from dynamodb --key id";
    let expected = [
        r#"12345678901234567890123456789012345678  {"id":12345678901234567890123456789012345678,"name":"Zoë","zip":"10115","ns":[0.10,1E+30]}"#,
        r#"b  {"id":"b","m":{"S":[null,false,"AP8="]},"ss":["1"],"bs":["AA=="]}"#,
    ];
    assert_reads_every_form(arguments, &sample("dynamodb.ndjson"), &expected);
    assert!(assert_reads("--key id", sample("dynamodb.ndjson"), &[]).contains("--from dynamodb"));

    let array = r#"[{"Item":{"N":"1"}},{"Item":{"Item":{"N":"2"}}}]"#;
    assert_reads("--from dynamodb --key Item --value Item", array, &["1  1", "2  2"]);

    let page = r#"{"Items":[{"id":{"N":"1"}}],"Count":1,"LastEvaluatedKey":{"id":{"N":"1"}}}"#;
    assert!(assert_reads(arguments, page, &[r#"1  {"id":1}"#]).contains("incomplete"));
    assert_eq!(
        assert_reads(arguments, format!(r#"{page}{{"Items":[]}}"#), &[r#"1  {"id":1}"#]),
        ""
    );

    let deep = format!(r#"{{"Item":{{"id":{}{}}}}}"#, r#"{"L":["#.repeat(200), "]}".repeat(200));
    for (input, message) in [
        (r#"{"Item":{"id":1}}"#, "\"id\": expected a typed value"),
        (r#"{"Item":{"id":{"N":"NaN"}}}"#, "DynamoDB type \"N\""),
        (r#"{"Keys":{},"NewImage":{}}"#, "incremental"),
        (deep.as_str(), "nests deeper"),
    ] {
        assert!(assert_reads(arguments, input, &[]).contains(message), "{input}");
    }
}

#[test]
fn binary_files_are_named() {
    let cases: &[(&[u8], &str)] = &[
        (b"REDIS0011\xfa\x09redis-ver", "Redis RDB"),
        (b"\x0e\0\0\0\x10_id\0\x01\0\0\0\0", "bsondump"),
        (b"{\0\0\0\x02name\0", "bsondump"),
        (b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed", "etcd snapshot"),
        (b"SQLite format 3\0", "SQLite database"),
        (b"\x28\xb5\x2f\xfd", "compressed"),
    ];
    for (input, name) in cases {
        for arguments in ["--key id", "--from redis-dump", "--from mongoexport"] {
            assert!(assert_reads(arguments, input, &[]).contains(name), "{arguments}: {name}");
        }
        let streamed =
            Source::new(InputOptions::default()).read(&mut Cursor::new(input), &mut |_| Ok(()));
        assert!(streamed.is_err_and(|bad| bad.message.contains(name)), "{name}");
    }
    assert_reads("--columns k,v --key k --value v", "REDIS0011,1", &["REDIS0011  1"]);
}

#[test]
fn json_syntax_errors_name_their_cause() {
    for (input, cause) in [
        (r#"{"x":NaN}"#, "column 6: JSON has no NaN"),
        (r#"{"x": -Infinity}"#, "or Infinity"),
        (r#"{"id":1,}"#, "column 9: JSON does not allow a trailing comma"),
        ("{\"id\":[1,\n]}", "trailing comma"),
        ("{'id':1}", "double quotes"),
        (r#"{"id":None}"#, "true, false and null"),
        ("{// note\n}", "comments"),
        (r#"{"id":ObjectId("a")}"#, "MongoDB shell"),
        (r#"{"id":"a,}"#, "EOF while parsing a string"),
    ] {
        for arguments in ["", "--key id", "--from map"] {
            let (_, messages) = entries(arguments, input.as_bytes());
            assert!(messages.contains(cause), "{arguments} {input}: {messages}");
        }
    }
}

proptest! {
    #[test]
    fn dynamodb_numbers_and_strings_are_exact(
        number in r"-?[1-9][0-9]{0,20}(\.[0-9]{1,17})?(E[+-][0-9]{1,2})?",
        text in ".{0,8}",
    ) {
        let text = fields::quoted(&text);
        let item = format!(r#"{{{text}: {{"L": [{{"N": "{number}"}}, {{"S": {text}}}]}}}}"#);
        let expected = format!("{{{text}:[{number},{text}]}}");
        prop_assert_eq!(foreign::dynamodb::plain(&item, 0), Ok(expected));
    }

    #[test]
    fn csv_cells_and_line_numbers_round_trip(
        cells in prop::collection::vec("[a1é ,;|\"\t\n]{0,6}", 1..8),
        delimiter in prop::sample::select(vec![",", ";", "\t", "|"]),
        ending in prop::sample::select(vec!["\n", "\r\n", "\r"]),
    ) {
        let mut rows = vec![format!("k{delimiter}v")];
        let (mut expected, mut line) = (Vec::new(), 2);
        for (key, cell) in cells.iter().enumerate() {
            let quote = if cell.contains(delimiter) || cell.contains(['"', '\n']) { "\"" } else { "" };
            rows.push(format!("{key}{delimiter}{quote}{}{quote}", cell.replace('"', "\"\"")));
            let content = Content::Json(fields::quoted(cell));
            expected.push((line, Entry { key: key.to_string(), content, ttl: None }));
            line += cell.split('\n').count() as u64;
        }
        let read = entries("--key k --value v --numbers none", rows.join(ending).as_bytes());
        prop_assert_eq!(read, (expected, String::new()));
    }
}

//! Random documents, indexes and queries, with the distributions that mislead planners.

use jiff::Timestamp;
use jiff::tz::Offset;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::ideal::ELEMENTS_MAX;
use super::model::{
    Collation, Field, Index, Json, Name, Operator, Output, Part, Query, SORTED_STRING_BYTES, Test,
};
use super::totals::Aggregation;

const NAMES: [Name; 9] =
    ["status", "email", "customer", "created", "era", "shipped", "owner", "mixed", "tags"];

/// The prefixes of the tenants, which have 70, 25 and 5 percent of the keys.
pub(super) const TENANTS: [&str; 3] = ["t/a/", "t/b/", "t/c/"];

/// The members of the documents in [`COLLECTIONS`].
const COLLECTION_NAMES: [Name; 6] = ["status", "amount", "placed", "paid", "mixed", "tags"];

/// The members that usually hold times.
const TIMES: [Name; 2] = ["placed", "paid"];

/// The prefixes of each eighth of the keys. They include an empty segment, a literal `*`, and keys
/// that almost match a pattern.
const COLLECTIONS: [&str; 8] =
    ["t/*/o/", "t//o/", "t/a/o/", "t/a/o/", "t/a/o/", "t/a/o0", "t/a/p/", "t/b/o/"];

/// Every type, several spellings of one value, and values that are nearly equal.
const MIXED: [&str; 24] = [
    "null",
    "false",
    "true",
    "-1.5",
    "0",
    "1",
    "1.0",
    "1e1",
    "9007199254740992",
    "9007199254740993",
    r#""""#,
    r#""a""#,
    r#""\u0041""#,
    r#""a\u0000""#,
    r#""Straße""#,
    r#""STRASSE""#,
    r#""É""#,
    r#""é""#,
    "[]",
    r#"[1,"a"]"#,
    r#"[1.0,"A"]"#,
    r#"{"a":1,"b":"x"}"#,
    r#"{"b":"x","a":1.0}"#,
    r#"{"A":1,"b":"X"}"#,
];

pub(super) struct Generator {
    random: SmallRng,
    /// The number of keys. Keys are numbered in key order.
    pub(super) keys: usize,
    pub(super) has_collections: bool,
}

impl Generator {
    pub(super) fn new(seed: u64, keys: usize) -> Self {
        Self { random: SmallRng::seed_from_u64(seed), keys, has_collections: false }
    }

    /// Returns a generator that also produces key patterns, times and `contains_any`.
    pub(super) fn with_collections(seed: u64, keys: usize) -> Self {
        Self { has_collections: true, ..Self::new(seed, keys) }
    }

    const fn names(&self) -> &'static [Name] {
        if self.has_collections { &COLLECTION_NAMES } else { &NAMES }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    pub(super) fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns a number below `end`. Small numbers are much more frequent.
    fn skewed(&mut self, end: usize) -> usize {
        (0..3).fold(end - 1, |largest, _| self.below(largest + 1))
    }

    pub(super) fn key(&self, number: usize) -> String {
        if self.has_collections {
            return format!("{}{number:07}", COLLECTIONS[number * COLLECTIONS.len() / self.keys]);
        }

        let percent = number * 100 / self.keys;
        format!("{}{number:07}", TENANTS[usize::from(percent >= 70) + usize::from(percent >= 95)])
    }

    pub(super) fn document(&mut self, number: usize) -> Json {
        if self.one_in(100) {
            return if self.one_in(2) { Json::RAW } else { Json::new(self.pick(&MIXED)) };
        }

        let mut members = Vec::new();
        for &name in self.names() {
            if !self.one_in(if name == "mixed" { 4 } else { 100 }) {
                members.push(format!(r#""{name}":{}"#, self.value(name, number)));
            }
        }
        Json::new(&format!("{{{}}}", members.join(",")))
    }

    /// Returns the JSON text of a member of the document `number`.
    fn value(&mut self, name: Name, number: usize) -> String {
        match name {
            _ if self.one_in(100) => self.mixed(),
            "status" if self.one_in(8) => format!("{:?}", self.pick(&["open", "Open", "void"])),
            "status" => r#""paid""#.to_owned(),
            "email" => format!(r#""{}{}""#, self.pick(&["u", "U"]), number * 7919 % self.keys),
            "customer" => format!(r#""c{}""#, self.skewed(100)),
            // These two rise and fall with the key, so that a sample of adjacent keys misleads.
            "created" => (number + self.below(20)).to_string(),
            "era" => (9 - number * 10 / self.keys).to_string(),
            "shipped" => self.one_in(2).to_string(),
            "owner" => format!(r#"{{"$oid":"{}{}"}}"#, self.pick(&["f", "F"]), self.below(30)),
            "amount" => {
                format!("{}{}.{}", self.pick(&["", "", "-"]), self.below(50), self.below(10))
            }
            "paid" if self.one_in(3) => {
                self.pick(&["null", r#""2024-02-30T00:00:00Z""#, r#""soon""#]).to_owned()
            }
            "placed" | "paid" => self.time(),
            "tags" => self.tags(),
            _ => self.mixed(),
        }
    }

    /// Returns one of many spellings of a few instants around the end of a leap day.
    fn time(&mut self) -> String {
        let seconds = 1_709_251_200 + 3_600 * self.random.random_range(-4..4_i64);
        let time = Timestamp::new(seconds, self.pick(&[0, 0, 1, 500_000_000])).expect("a time");
        let offset = Offset::from_seconds(self.pick(&[0, 19_800, -28_800])).expect("an offset");

        match self.below(4) {
            0 => format!(r#""{time}""#),
            1 => format!(r#""{time:.9}""#).to_lowercase(),
            _ => format!(r#""{}""#, time.display_with_offset(offset))
                .replace('T', self.pick(&["T", " ", r"\u0054"])),
        }
    }

    fn mixed(&mut self) -> String {
        if !self.one_in(6) {
            return self.pick(&MIXED).to_owned();
        }

        let stem = self.pick(&["x", "X"]).repeat(SORTED_STRING_BYTES - 3 + self.below(6));
        format!(r#""{stem}{}""#, self.below(3))
    }

    fn tag(&mut self) -> String {
        if self.has_collections && self.one_in(4) {
            return self.time();
        }
        if self.one_in(6) {
            return self.mixed();
        }
        format!(r#""{}{}""#, self.pick(&["t", "t", "T"]), self.skewed(40))
    }

    fn tags(&mut self) -> String {
        let mut tags: Vec<_> = (0..self.below(4)).map(|_| self.tag()).collect();
        if self.one_in(100) {
            tags.extend((0..ELEMENTS_MAX - 2 + self.below(5)).map(|it| format!(r#""t{it}""#)));
        }
        format!("[{}]", tags.join(","))
    }

    pub(super) fn index(&mut self, number: usize) -> Index {
        let count = self.pick(&[1, 1, 1, 2, 2, 2, 3, 4]);
        let mut names: Vec<_> = self.names().sample(&mut self.random, count).copied().collect();
        if number == 1 && !names.contains(&"tags") {
            names[0] = "tags";
        }

        let fields = names.into_iter().map(|name| {
            let is_each = name == "tags" && !self.one_in(8);
            let is_descending = !is_each && self.one_in(3);
            let collation = match self.one_in(4) {
                true => Collation::Folded,
                false if TIMES.contains(&name) => Collation::Time,
                false if self.has_collections && self.one_in(6) => Collation::Time,
                false => Collation::Exact,
            };
            Field { name, is_descending, collation, is_each }
        });
        let fields = fields.collect();
        self.placed(number, fields)
    }

    /// Returns an index that competes with `rival`, because it ends with the same field.
    pub(super) fn competing_index(&mut self, number: usize, rival: &Index) -> Index {
        let mut fields = rival.fields[self.below(rival.fields.len())..].to_vec();
        let name = self.pick(self.names());
        if fields.len() < 4 && fields.iter().all(|it| it.name != name) && !self.one_in(3) {
            fields.insert(0, Field::plain(name));
        }
        self.placed(number, fields)
    }

    fn placed(&mut self, number: usize, fields: Vec<Field>) -> Index {
        let (prefix, segments) = if self.has_collections {
            self.pick(&[("t/*/o/", 0), ("t/*/o/", 0), ("t/*/", 0), ("*/a/*/", 0), ("t/", 0)])
        } else {
            self.pick(&[("", 0), ("t/", 0), ("t/", 0), ("t/", 2), ("t/a/", 0)])
        };
        Index { name: format!("i{number}"), prefix: prefix.to_owned(), fields, segments }
    }

    /// Returns a query that usually fits several of `indexes`.
    pub(super) fn query(&mut self, indexes: &[Index], is_ordered: bool) -> Query {
        let index = &indexes[self.below(indexes.len())];
        let mut query = self.key_range(index);
        // Most operands come from the same region of the keys, so that documents pass all tests.
        let near = self.below(self.keys);

        let (leading, rest) = index.fields.split_at(self.below(index.fields.len()));
        for field in leading {
            self.add_test(&mut query, *field, near, true);
        }
        if !is_ordered || self.one_in(3) {
            let is_lookup = self.one_in(2);
            self.add_test(&mut query, rest[0], near, is_lookup);
        }
        if is_ordered {
            self.add_ordering(&mut query, rest);
        }

        for _ in 0..self.below(3) {
            let other = indexes[self.below(indexes.len())].fields[0];
            let is_lookup = !self.one_in(3);
            self.add_test(&mut query, other, near, is_lookup);
        }

        self.replace_invalid_operands(&mut query);
        query.reverse = self.one_in(3);
        query.output = self.pick(&[Output::Documents, Output::Keys, Output::Count]);
        if query.output != Output::Count {
            let limit = self.pick(&[1, 5, 20, 100, 300]);
            query.limit = Some(limit);
            query.wanted = Some(limit * self.pick(&[1, 1, 2, 3]));
        }
        query
    }

    /// Returns an aggregation with the filter of a random query.
    pub(super) fn aggregation(&mut self, indexes: &[Index]) -> Aggregation {
        let mut query = self.query(indexes, false);
        if self.one_in(5) {
            query = Query { prefix: query.prefix, ..Query::default() };
        }

        // The longest arrays in `tags` exceed the limit of a group's value.
        let names = ["status", "amount", "placed", "paid", "mixed", "mixed"];
        let group_by = (!self.one_in(3)).then(|| self.pick(&names));
        if let Some(name) = group_by {
            let collation = if TIMES.contains(&name) {
                Collation::Time
            } else {
                self.pick(&[Collation::Exact, Collation::Folded])
            };
            self.choose_collation(&mut query, Field { collation, ..Field::plain(name) });
        }

        let fields: Vec<_> =
            ["amount", "mixed", "paid"].into_iter().filter(|_| !self.one_in(3)).collect();
        if fields.contains(&"paid") {
            self.choose_collation(
                &mut query,
                Field { collation: Collation::Time, ..Field::plain("paid") },
            );
        }

        self.replace_invalid_operands(&mut query);
        Aggregation { query, fields, group_by }
    }

    /// Gives times to all tests that compare as times, because the store rejects other operands.
    fn replace_invalid_operands(&mut self, query: &mut Query) {
        for test in query.tests.iter_mut().filter(|test| query.as_time.contains(&test.name)) {
            let operand = match (test.operator, test.operand.value(Collation::Time)) {
                (_, Part::Time(_)) | (Operator::Equal | Operator::NotEqual, Part::Null) => continue,
                (Operator::OneOf | Operator::ContainsAny, _) => {
                    format!("[{},null,{}]", self.time(), self.time())
                }
                _ => self.time(),
            };
            test.operand = Json::new(&operand);
        }
    }

    fn key_range(&mut self, index: &Index) -> Query {
        let prefix = match index.prefix.as_str() {
            _ if self.has_collections && self.one_in(6) => self.pick(&["t/", "t/a/", "t/a/o"]),
            _ if self.has_collections => self.pick(&COLLECTIONS),
            "t/a/" => "t/a/",
            _ if index.segments > 0 || self.one_in(3) => self.pick(&TENANTS),
            _ => "t/",
        };

        let first = self.below(self.keys);
        let last = first + self.below(self.keys - first);
        let bounds = (self.key(first), self.key(last) + "0");
        let is_bounded = bounds.0.starts_with(prefix) && self.one_in(3);
        Query {
            prefix: prefix.to_owned(),
            bounds: is_bounded.then_some(bounds),
            ..Query::default()
        }
    }

    fn add_ordering(&mut self, query: &mut Query, fields: &[Field]) {
        let is_flipped = self.one_in(2);
        // A few orderings do not fit their index, which must then not be used.
        let count = if self.one_in(10) { 1 } else { fields.len() };
        for field in &fields[..count] {
            let is_descending = field.is_descending ^ is_flipped ^ self.one_in(15);
            query.sort.push(Field { is_descending, ..Field::plain(field.name) });
            self.choose_collation(query, *field);
        }
    }

    fn choose_collation(&mut self, query: &mut Query, field: Field) {
        let is_mismatch = self.one_in(12);
        match (field.collation, is_mismatch) {
            _ if query.collation(field.name) != Collation::Exact => {}
            (Collation::Time, false) => query.as_time.push(field.name),
            (Collation::Folded, false) | (Collation::Exact, true) => {
                query.ignore_case.push(field.name);
            }
            _ => {}
        }
    }

    fn add_test(&mut self, query: &mut Query, field: Field, near: usize, is_lookup: bool) {
        use Operator::{Contains, ContainsAny, Equal, Exists, Missing, NotEqual, OneOf};
        let operator = match is_lookup {
            _ if field.is_each && self.has_collections && !self.one_in(4) => ContainsAny,
            _ if field.is_each && !self.one_in(10) => Contains,
            true => self.pick(&[Equal, Equal, Equal, Equal, OneOf, OneOf, Missing]),
            false if self.one_in(5) => self.pick(&[Exists, NotEqual]),
            false => self.pick(&Operator::BOUNDS),
        };

        let operand = match operator {
            Contains => self.tag(),
            ContainsAny => {
                let tags = (0..self.pick(&[0, 2, 5, 5, 12, 12])).map(|_| self.tag());
                format!("[{}]", tags.collect::<Vec<_>>().join(","))
            }
            OneOf => {
                let values = (0..self.below(6)).map(|_| self.any_value(field.name));
                format!("[{}]", values.collect::<Vec<_>>().join(","))
            }
            _ if self.one_in(10) => self.mixed(),
            _ => self.value(field.name, near),
        };
        query.tests.push(Test::new(field.name, operator, &operand));

        if operator == Operator::Greater && self.one_in(2) {
            query.tests.push(Test::new(field.name, Operator::Less, &self.any_value(field.name)));
        }
        self.choose_collation(query, field);
    }

    fn any_value(&mut self, name: Name) -> String {
        let number = self.below(self.keys);
        self.value(name, number)
    }
}

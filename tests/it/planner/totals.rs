//! A model of aggregations, in integer arithmetic that shares no code with the store.

use std::collections::BTreeMap;

use kvstore_net::proto::v1::aggregation_service_client::AggregationServiceClient;
use kvstore_net::proto::v1::{AggregateGroup, AggregateRequest, FieldTotals};

use super::model::{Collation, Json, Name, Part, Query};
use super::store::{self, Cursor, Store};

/// The significant digits of an average.
const AVERAGE_DIGITS: u32 = 34;

#[derive(Debug)]
pub(super) struct Aggregation {
    pub(super) query: Query,
    pub(super) fields: Vec<Name>,
    pub(super) group_by: Option<Name>,
}

impl Aggregation {
    /// Asserts that the store returns the model's totals. An empty `index` lets the planner choose.
    pub(super) async fn check(&self, store: &Store, index: &str) {
        let context = format!("{self:?} with the index {index:?}");
        let collation = self.group_by.map_or_default(|name| self.query.collation(name));

        let mut expected = BTreeMap::<&Part, Vec<&Json>>::new();
        if self.group_by.is_none() {
            expected.insert(&Part::Missing, Vec::new());
        }
        for (_, document) in self.query.results(&store.documents) {
            let value =
                self.group_by.map_or(&Part::Missing, |name| document.member(name, collation));
            expected.entry(value).or_default().push(document);
        }

        let mut previous = Part::Missing;
        for group in self.read(store, index).await {
            let value = part(group.value.as_deref(), collation).unwrap_or(Part::Missing);
            let Some(documents) = expected.remove(&value) else {
                panic!("unexpected {group:?} in {context}")
            };
            assert!(previous.sort_order(&value).is_le(), "misplaced {group:?} in {context}");
            assert_eq!(group.count, documents.len() as u64, "{group:?} in {context}");
            assert_eq!(group.fields.len(), self.fields.len(), "{context}");

            for (name, totals) in self.fields.iter().zip(&group.fields) {
                self.check_field(name, totals, &documents, &context);
            }
            previous = value;
        }
        assert!(expected.is_empty(), "{context} lacks {:?}", expected.keys());
    }

    fn check_field(&self, name: Name, totals: &FieldTotals, documents: &[&Json], context: &str) {
        let collation = self.query.collation(name);
        let is_time = collation == Collation::Time;
        let counts = |part: &&Part| {
            matches!((part, is_time), (Part::Time(_), true) | (Part::Number(_), false))
        };
        let values: Vec<_> =
            documents.iter().map(|it| it.member(name, collation)).filter(counts).cloned().collect();

        let count = values.len() as u64;
        assert_eq!(totals.pointer, format!("/{name}"));
        assert_eq!(
            (totals.count, totals.skipped),
            (count, documents.len() as u64 - count),
            "{context}"
        );
        assert_eq!(
            part(totals.min.as_deref(), collation).as_ref(),
            values.iter().min(),
            "{context}"
        );
        assert_eq!(
            part(totals.max.as_deref(), collation).as_ref(),
            values.iter().max(),
            "{context}"
        );

        let tenths: i128 =
            values.iter().map(|it| if let Part::Number(tenths) = it { *tenths } else { 0 }).sum();
        let sum = (!is_time).then(|| Decimal::new(tenths, -1));
        let average =
            (!is_time && count > 0).then(|| Decimal::quotient(tenths, 10 * i128::from(count)));
        assert_eq!(totals.sum.as_deref().map(Decimal::parse), sum, "{context}");
        assert_eq!(totals.average.as_deref().map(Decimal::parse), average, "{context}");
    }

    async fn read(&self, store: &Store, index: &str) -> Vec<AggregateGroup> {
        let query = store::request(&self.query, &Cursor::default());
        let mut request = AggregateRequest {
            prefix: query.prefix,
            start_key: query.start_key,
            end_key: query.end_key,
            filter: query.filter,
            membership: query.membership,
            ignore_case: query.ignore_case,
            as_time: query.as_time,
            fields: self.fields.iter().map(|name| format!("/{name}")).collect(),
            group_by: self.group_by.map(|name| format!("/{name}")),
            ..Default::default()
        };
        index.clone_into(&mut request.index);

        let mut client = AggregationServiceClient::new(store.channel.clone());
        loop {
            let page = client.aggregate(request.clone()).await;
            let page = page.unwrap_or_else(|status| panic!("{self:?}: {status}")).into_inner();
            if page.next_page_token.is_empty() {
                return page.groups;
            }

            assert_ne!(page.next_page_token, request.page_token, "{self:?} makes no progress");
            request.page_token = page.next_page_token;
        }
    }
}

fn part(text: Option<&str>, collation: Collation) -> Option<Part> {
    text.map(|text| Json::new(text).value(collation).clone())
}

/// A number without trailing zeros in its coefficient.
#[derive(Debug, PartialEq, Eq)]
struct Decimal {
    coefficient: i128,
    exponent: i32,
}

impl Decimal {
    fn new(coefficient: i128, exponent: i32) -> Self {
        match coefficient {
            0 => Self { coefficient, exponent: 0 },
            _ if coefficient % 10 == 0 => Self::new(coefficient / 10, exponent + 1),
            _ => Self { coefficient, exponent },
        }
    }

    fn parse(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let places = i32::try_from(fraction.len()).expect("few digits");

        let coefficient = format!("{whole}{fraction}").parse().expect("a number");
        Self::new(coefficient, exponent.parse::<i32>().expect("an exponent") - places)
    }

    /// Long division, rounded half to even.
    fn quotient(dividend: i128, divisor: i128) -> Self {
        let mut digits = dividend.abs() / divisor;
        let mut remainder = dividend.abs() % divisor;
        let mut exponent = 0;
        while remainder > 0 && digits < 10_i128.pow(AVERAGE_DIGITS - 1) {
            digits = 10 * digits + 10 * remainder / divisor;
            remainder = 10 * remainder % divisor;
            exponent -= 1;
        }

        digits += i128::from(2 * remainder + digits % 2 > divisor);
        Self::new(dividend.signum() * digits, exponent)
    }
}

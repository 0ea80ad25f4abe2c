//! Tests on one part of a document, for filters and transaction conditions.

use serde::Serialize;

use super::Result;
use super::request::encode;
use crate::proto::v1 as pb;
use crate::proto::v1::field_test::Test;
use crate::proto::v1::membership_test::Test as Membership;

/// A part of a document.
///
/// ```
/// # use kvstore_client::Field;
/// # use serde_json::json;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
/// client.batch_put([("people/1", json!({"age": 36})), ("people/2", json!({"age": 9}))]).await?;
/// let adult = Field::at("/age").greater_or_equal(&18);
/// assert_eq!(client.count().prefix("people/").filter(adult).await?, 1);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Field(String);

/// A test on a [`Field`].
#[derive(Debug, Clone)]
#[must_use]
pub struct FieldTest(pub(super) Result<pb::FieldTest>);

/// Takes a test whose operand is JSON text, which the server validates.
impl From<pb::FieldTest> for FieldTest {
    fn from(test: pb::FieldTest) -> Self {
        Self(Ok(test))
    }
}

/// A [`FieldTest`] or a membership test. It is a separate type because watches, folder listings and
/// transaction conditions cannot test membership.
#[derive(Debug, Clone)]
#[must_use]
pub struct QueryTest(pub(super) Result<AnyTest>);

#[derive(Debug, Clone)]
pub(super) enum AnyTest {
    Field(pb::FieldTest),
    Membership(pb::MembershipTest),
}

impl From<FieldTest> for QueryTest {
    fn from(test: FieldTest) -> Self {
        Self(test.0.map(AnyTest::Field))
    }
}

impl Field {
    /// Selects the part at a JSON Pointer (RFC 6901), such as `/address/city`.
    pub fn at(pointer: impl Into<String>) -> Self {
        Self(pointer.into())
    }

    /// Tests that the part exists.
    pub fn exists(self) -> FieldTest {
        self.test(Ok(Test::Exists(true)))
    }

    /// Tests that the part does not exist.
    pub fn absent(self) -> FieldTest {
        self.test(Ok(Test::Exists(false)))
    }

    /// Tests that the part equals `value`.
    pub fn equal(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::Equal))
    }

    /// Tests that the part differs from `value`.
    pub fn not_equal(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::NotEqual))
    }

    /// Tests that the part is less than `value`.
    pub fn less(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::Less))
    }

    /// Tests that the part is at most `value`.
    pub fn less_or_equal(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::LessOrEqual))
    }

    /// Tests that the part is greater than `value`.
    pub fn greater(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::Greater))
    }

    /// Tests that the part is at least `value`.
    pub fn greater_or_equal(self, value: &(impl Serialize + ?Sized)) -> FieldTest {
        self.test(encode(value).map(Test::GreaterOrEqual))
    }

    /// Tests that the part is an array with an element that equals `value`.
    pub fn contains(self, value: &(impl Serialize + ?Sized)) -> QueryTest {
        self.membership(encode(value).map(Membership::Contains))
    }

    /// Tests that the part is an array with an element that equals one of `values`.
    pub fn contains_any(self, values: impl IntoIterator<Item = impl Serialize>) -> QueryTest {
        let values: Vec<_> = values.into_iter().collect();
        self.membership(encode(&values).map(Membership::ContainsAny))
    }

    /// Tests that the part equals one of `values`.
    pub fn one_of(self, values: impl IntoIterator<Item = impl Serialize>) -> QueryTest {
        let values: Vec<_> = values.into_iter().collect();
        self.membership(encode(&values).map(Membership::OneOf))
    }

    fn membership(self, test: Result<Membership>) -> QueryTest {
        let test = test.map(|test| pb::MembershipTest { pointer: self.0, test: Some(test) });
        QueryTest(test.map(AnyTest::Membership))
    }

    fn test(self, test: Result<Test>) -> FieldTest {
        FieldTest(test.map(|test| pb::FieldTest { pointer: self.0, test: Some(test) }))
    }
}

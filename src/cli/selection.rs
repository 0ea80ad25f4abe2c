//! The options with which `range`, `scan`, `ls`, `count` and `aggregate` select keys.

use kvstore_json::Field;
use kvstore_net::Client;
use kvstore_net::proto::v1::{FieldTest, MembershipTest, QueryRequest, RangeRequest};
use kvstore_tools::args::TableFormat;
use kvstore_tools::error::{Error, Result};

use super::filter::{
    DocumentTest, Expressions, Pointers, check_ordering, document_test, field_list, ordering,
    warn_of_other_types,
};

/// Options that select keys.
#[derive(clap::Args)]
pub(super) struct SelectionArgs {
    /// Select only keys with this prefix
    #[arg(value_name = "PREFIX", conflicts_with = "prefix")]
    start_of_keys: Option<String>,
    /// The same as PREFIX
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Start of the range (inclusive); defaults to the first key
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    start: String,
    /// End of the range (exclusive); unbounded by default
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    end: String,
    /// Select documents that pass this test, such as 'age>=18', 'exists(email)', 'tags contains new',
    /// 'tags contains-any gift,rush' or 'size in [1,2]'; may be repeated, and all tests must hold
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help text")]
    #[arg(long = "where", value_name = "TEST", value_parser = document_test)]
    tests: Vec<DocumentTest>,
    /// Order by up to four fields instead of the key, such as -total,name, where - means descending;
    /// needs an index (see `kvstore index`)
    #[arg(long, value_name = "FIELD,...", value_parser = ordering, allow_hyphen_values = true)]
    order_by: Vec<Expressions>,
    /// Ignore the case of these fields' strings in --where and --order-by
    #[arg(long, value_name = "FIELD,...", value_parser = field_list)]
    ignore_case: Vec<Pointers>,
    /// Compare these fields' RFC 3339 strings as times, whatever their offset and precision
    #[arg(long, value_name = "FIELD,...", value_parser = field_list)]
    as_time: Vec<Pointers>,
    /// Use this index instead of the cheapest plan, and fail if it cannot serve the query
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    index: Option<String>,
    /// Also print on standard error which index was used, and how much data was examined
    #[arg(long)]
    explain: bool,
}

impl SelectionArgs {
    /// Returns a request for the selected keys, with defaults for all other options.
    pub(super) fn query(&self) -> RangeRequest {
        RangeRequest {
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            prefix: self.prefix.clone().or_else(|| self.start_of_keys.clone()),
            filter: self.split_tests().0,
            ..RangeRequest::default()
        }
    }

    fn split_tests(&self) -> (Vec<FieldTest>, Vec<MembershipTest>) {
        let mut fields = Vec::new();
        let mut memberships = Vec::new();
        for test in self.tests.iter().cloned() {
            match test {
                DocumentTest::Field(test) => fields.push(test),
                DocumentTest::Membership(test) => memberships.push(test),
            }
        }
        (fields, memberships)
    }

    fn tests_membership(&self) -> bool {
        self.tests.iter().any(|test| matches!(test, DocumentTest::Membership(_)))
    }

    /// True if an option exists only in the Query call.
    fn needs_query(&self) -> bool {
        !self.order_by.is_empty()
            || !self.ignore_case.is_empty()
            || !self.as_time.is_empty()
            || self.index.is_some()
            || self.explain
            || self.tests_membership()
    }

    /// Fails if the options cannot be used with a delimiter, which the Query call and CSV do not have.
    pub(super) fn check_for_delimiter(&self, format: TableFormat) -> Result<()> {
        if format == TableFormat::Csv {
            let message =
                "--delimiter cannot be combined with --output csv, because a folder is not a row";
            return Err(Error::Usage(message.to_owned()));
        }
        if self.needs_query() {
            let message = "--delimiter cannot be combined with --order-by, --ignore-case, --as-time, --index, --explain, or the tests `contains`, `contains-any` and `in`";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(())
    }

    /// Converts `range` to a Query if an option needs that call.
    pub(super) fn extend(&self, range: &RangeRequest) -> Option<QueryRequest> {
        self.needs_query().then(|| self.to_query(range))
    }

    /// Returns a Query for the selected documents, with defaults for all other options.
    pub(super) fn query_request(&self) -> QueryRequest {
        self.to_query(&self.query())
    }

    fn to_query(&self, range: &RangeRequest) -> QueryRequest {
        assert!(range.delimiter.is_empty(), "`check_for_delimiter` rejects the combination");

        let range = range.clone();
        let mut request = QueryRequest {
            start_key: range.start_key,
            end_key: range.end_key,
            prefix: range.prefix.unwrap_or_default(),
            filter: range.filter,
            membership: self.split_tests().1,
            ignore_case: self.ignore_case.concat(),
            as_time: self.as_time.concat(),
            index: self.index.clone().unwrap_or_default(),
            reverse: range.reverse,
            limit: range.limit,
            page_token: range.page_token,
            consistency: range.consistency,
            keys_only: range.keys_only,
            fields: range.fields,
            explain: self.explain,
            ..Default::default()
        };

        match self.order_by.concat().as_slice() {
            [field] => {
                request.order_by = Some(field.pointer().to_string());
                request.reverse ^= field.is_descending();
            }
            fields => request.sort = fields.iter().map(Field::to_string).collect(),
        }
        request
    }

    pub(super) async fn check_ordering(&self, client: &Client) {
        check_ordering(client, self.query(), &self.order_by.concat()).await;
    }

    /// After an empty result, warns if operands of another type would match. The probe cannot test
    /// membership or times, so it is skipped if there are such tests.
    pub(super) async fn warn_of_other_types(&self, client: &Client) {
        if !self.tests_membership() && self.as_time.is_empty() {
            warn_of_other_types(client, self.query()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn query(argument: &str) -> Option<QueryRequest> {
        let command = SelectionArgs::augment_args(clap::Command::new("scan"));
        let matches = command.try_get_matches_from(["scan", argument]).expect("valid syntax");
        let selection = SelectionArgs::from_arg_matches(&matches).expect("valid arguments");
        selection.extend(&selection.query())
    }

    #[test]
    fn only_several_fields_use_sort() {
        let one = query("--order-by=-a").expect("a query");
        assert_eq!((one.order_by.as_deref(), one.reverse, one.sort.len()), (Some("/a"), true, 0));

        let two = query("--order-by=a,-b").expect("a query");
        assert_eq!((two.order_by, two.reverse), (None, false));
        assert_eq!(two.sort, ["/a", "-/b"]);
    }

    #[test]
    fn only_the_options_of_query_select_that_call() {
        for (argument, uses_query) in [
            ("user/", false),
            ("--where=age>=18", false),
            ("--where=tags contains new", true),
            ("--order-by=age", true),
            ("--explain", true),
            ("--ignore-case=name", true),
            ("--as-time=placed", true),
            ("--index=by-age", true),
        ] {
            assert_eq!(query(argument).is_some(), uses_query, "{argument}");
        }
    }
}

//! Follows the advice for whole applications, with a list of definitions in place of a cluster.

use kvstore_core::cluster::KeyPattern;
use kvstore_core::types::beyond_prefix;

use super::*;
use crate::router::selection::Order;

const COLLECTIONS: [&str; 5] = ["orders", "invoices", "users", "tickets", "inventory"];

#[derive(Default)]
struct Application {
    indexes: Vec<IndexDefinition>,
    commands: usize,
}

impl Application {
    /// Orders `prefix` by `field`, and follows the advice if no index serves that query.
    fn list(&mut self, prefix: &str, field: &str) {
        let serves = |index: &IndexDefinition| {
            index.fields()[0].as_str() == field
                && index.scope(prefix.as_bytes()) == Some(prefix.as_bytes())
        };
        if self.indexes.iter().any(serves) {
            return;
        }

        let order = Some(Order { fields: vec![Field::parse(field).expect("valid")] });
        let selection = Selection { order, ..Selection::default() };
        let end = beyond_prefix(prefix.as_bytes());
        let range = KeyRange::new(prefix.as_bytes(), end.as_deref());
        let index = recommend(&self.existing(), range, &selection, selection.sort_fields())
            .expect("advice");
        assert!(serves(&index), "{prefix}: {}", index.create_command());
        assert!(self.indexes.iter().all(|other| other.name() != index.name()));

        self.indexes.retain(|other| !replaces(&index, other));
        assert_eq!(IndexLimit::exceeded_by(&index, &self.existing()), None, "{prefix}");
        self.indexes.push(index);
        self.commands += 1;
    }

    fn existing(&self) -> Vec<&IndexDefinition> {
        self.indexes.iter().collect()
    }

    fn coverage(&self) -> Vec<&str> {
        let indexes = self.indexes.iter();
        indexes.map(|index| index.pattern().map_or(index.prefix(), KeyPattern::as_str)).collect()
    }
}

#[test]
fn coverage_follows_the_names_and_the_catalog() {
    for (prefixes, coverage) in [
        ("orders/ users/ stock/", "orders/ users/ stock/"),
        ("shop/orders/ shop/users/ shop/stock/", "shop/orders/ shop/users/ shop/stock/"),
        ("shop/orders", "shop/orders"),
        ("auth/oauth2/", "auth/oauth2/"),
        ("user/profiles/", "user/profiles/"),
        ("users/17/ teams/red/", "users/*/ teams/*/"),
        ("tenants/adidas/ tenants/acme/", "tenants/*/"),
        ("tenants/team/stock/", "tenants/*/stock/"),
        ("tenants/a*/orders/open/", "tenants/*/orders/open/"),
        ("/logs/2027/03/", "/logs/*/*/"),
        ("orgs/acme/boards/web/cards/", "orgs/*/boards/*/cards/"),
        ("t17/orders/", "*/orders/"),
        ("acme/orders/ globex/orders/", "*/orders/"),
        ("t/acme/ t/globex/ t/initech/", "t/*/"),
        ("user:1/ user:2/ user:3/", "user:"),
        ("//", "//"),
        ("a*b*", "a*b*"),
    ] {
        let mut application = Application::default();
        for prefix in prefixes.split(' ') {
            application.list(prefix, "/n");
        }
        assert_eq!(application.coverage().join(" "), coverage);
    }
}

#[test]
fn a_thousand_tenants_need_one_index_for_each_list() {
    // `@` is the tenant, and `%` the collection.
    for (layout, numbered_tenants, commands) in [
        ("tenants/@/%/", 1000, 15),
        ("app:@:%:", 20, 15),
        ("/prod/orgs/@/projects/@/%/", 20, 15),
        ("@/%/", 20, 30),
    ] {
        let named = ["adidas", "acme", "user"].map(String::from);
        let numbered = (0..numbered_tenants).map(|number| format!("t{number}"));

        let mut application = Application::default();
        for tenant in named.into_iter().chain(numbered) {
            for collection in COLLECTIONS {
                let prefix = layout.replace('@', &tenant).replace('%', collection);
                for field in ["/created", &format!("/{collection}1"), &format!("/{collection}2")] {
                    application.list(&prefix, field);
                }
            }
        }

        assert_eq!((application.indexes.len(), application.commands), (15, commands), "{layout}");
        assert_eq!(application.coverage()[0], layout.replace('@', "*").replace('%', "orders"));
    }
}

#[test]
fn twenty_six_collections_with_three_lists_fit_the_limits() {
    let mut application = Application::default();
    for letter in 'a'..='z' {
        for field in ["/created", &format!("/{letter}1"), &format!("/{letter}2")] {
            application.list(&format!("tenants/acme/{letter}s/"), field);
        }
    }
    assert_eq!(application.indexes.len(), 1 + 2 * 26);
}

//! The data set on which the benchmark compares query plans: orders of many tenants, with selective,
//! unselective, missing, object and array fields. The JSON layout follows `documents.rs`.

use crate::documents::{Documents, Row, email};
use crate::job::Job;
use crate::keys::Random;

/// A prime, so that the orders of one group belong to different tenants.
pub const TENANTS: u64 = 97;

/// The number of orders in a **group**, which share their customer, their owner and one tag.
const GROUP_ORDERS: u64 = 50;

/// The number of orders without the field `shipped`.
const UNSHIPPED: u64 = 30;

/// One in this many orders is open. The others are paid.
const OPEN_INTERVAL: u64 = 100;

/// The orders at the positions below `count`.
pub struct Orders<'a> {
    documents: &'a Documents,
    pub count: u64,
}

impl<'a> Orders<'a> {
    pub const fn of(job: &'a Job) -> Self {
        Self { documents: &job.documents, count: job.positions.end }
    }

    pub fn row(&self, position: u64) -> Row {
        let group = position % self.groups();
        let region = position % 10;
        let email = email(position);
        let owner = owner(group);
        let status = if is_paid(position) { "paid" } else { "open" };
        let is_shipped = self.unshipped().all(|unshipped| unshipped != position);
        let shipped =
            if is_shipped { format!(r#" "shipped": {position},"#) } else { String::new() };
        let members = format!(
            "\"tags\": [\"order\", \"region{region}\", \"tag{group}\"], \"email\": \"{email}\", \
             \"owner\": {owner}, \"status\": \"{status}\", \"created\": {position},{shipped} \
             \"customer\": \"c{group}\""
        );

        let key = format!("{}t{}/{position:010}", self.documents.prefix, position % TENANTS);
        (key, self.documents.padded(&members, &mut Random::new(position)))
    }

    /// Returns the distinct orders at `positions`, in key order.
    pub fn rows(&self, positions: impl IntoIterator<Item = u64>) -> Vec<Row> {
        let mut rows: Vec<Row> = positions.into_iter().map(|position| self.row(position)).collect();
        rows.sort_unstable();
        rows.dedup();
        rows
    }

    pub const fn groups(&self) -> u64 {
        self.count / GROUP_ORDERS
    }

    pub const fn paid(&self) -> u64 {
        self.count - self.count.div_ceil(OPEN_INTERVAL)
    }

    pub fn of_group(&self, group: u64) -> impl Iterator<Item = u64> {
        self.every(self.groups(), group)
    }

    pub fn of_tenant(&self, tenant: u64) -> impl Iterator<Item = u64> {
        self.every(TENANTS, tenant)
    }

    pub fn unshipped(&self) -> impl Iterator<Item = u64> {
        self.every(self.count.div_ceil(UNSHIPPED), 0)
    }

    fn every(&self, interval: u64, first: u64) -> impl Iterator<Item = u64> {
        (0..(self.count - first).div_ceil(interval)).map(move |step| first + step * interval)
    }
}

pub const fn is_paid(position: u64) -> bool {
    !position.is_multiple_of(OPEN_INTERVAL)
}

/// Returns an object id as MongoDB exports it.
pub fn owner(group: u64) -> String {
    format!(r#"{{"$oid": "{:024x}"}}"#, Random::new(group).next())
}

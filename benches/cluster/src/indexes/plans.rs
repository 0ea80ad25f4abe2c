//! Queries over [`Orders`] that are fast only if the server chooses the right index.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::Outcome;
use crate::documents::{Row, email};
use crate::job::Job;
use crate::keys::Random;
use crate::orders::{Orders, TENANTS, is_paid, owner};
use crate::proto::kvstore::v1::membership_test::Test::{Contains, OneOf};
use crate::proto::kvstore::v1::{FieldTest, MembershipTest, QueryRequest, field_test};
use crate::store::{Query, Store, TOP, equal};
use crate::workloads::{begin, check, report};

/// The correct result of a query.
enum Expected {
    Rows(Vec<Row>),
    Count(u64),
}

/// Repeats the query that `job.workload` names. The measurement includes the end of each caller's
/// last query, because a count may take a large part of the duration.
pub async fn run(job: &Arc<Job>) -> Outcome<()> {
    let mut stores = Store::open(job, job.callers).await?;
    let mut seeds = Random::new(job.seed);
    repeat(job, &mut stores, &mut seeds, job.warm_up).await?;

    let start = begin();
    let completed = repeat(job, &mut stores, &mut seeds, job.duration).await?;
    report(completed, start.elapsed(), Duration::ZERO)
}

/// Runs queries on all `stores` concurrently, and returns the number of queries.
async fn repeat(
    job: &Arc<Job>,
    stores: &mut Vec<Store>,
    seeds: &mut Random,
    duration: Duration,
) -> Outcome<u64> {
    let deadline = Instant::now() + duration;
    let mut callers = JoinSet::<Outcome<_>>::new();
    for mut store in stores.drain(..) {
        let job = Arc::clone(job);
        let mut random = Random::new(seeds.next());
        callers.spawn(async move {
            let mut completed = 0;
            while Instant::now() < deadline {
                run_once(&job, &mut store, &mut random).await?;
                completed += 1;
            }
            Ok((store, completed))
        });
    }

    let mut total = 0;
    while let Some(outcome) = callers.join_next().await {
        let (store, completed) = outcome??;
        stores.push(store);
        total += completed;
    }
    Ok(total)
}

async fn run_once(job: &Job, store: &mut Store, random: &mut Random) -> Outcome<()> {
    let (query, expected) = generate(job, random)?;
    match expected {
        Expected::Rows(rows) => check(&store.select(query).await?, &rows),
        Expected::Count(expected) => match store.count(query).await? {
            count if count == expected => Ok(()),
            count => Err(format!("counted {count} documents, expected {expected}").into()),
        },
    }
}

/// Returns the job's query with random operands.
fn generate<'a>(job: &'a Job, random: &mut Random) -> Outcome<(Query<'a>, Expected)> {
    let orders = Orders::of(job);
    let group = random.below(orders.groups());
    let group_rows = || Expected::Rows(orders.rows(orders.of_group(group)));
    let test = |pointer: &str, test| FieldTest { pointer: pointer.into(), test: Some(test) };
    let member = |pointer: &str, test| MembershipTest { pointer: pointer.into(), test: Some(test) };

    let mut request = QueryRequest { prefix: job.documents.prefix.clone(), ..Default::default() };
    let mut parameters = Vec::new();
    let expected = match job.workload.as_str() {
        "email_and_status" => {
            let position = random.below(orders.count);
            parameters.push(email(position));
            request.filter = vec![equal("/email", &parameters[0]), equal("/status", "paid")];
            Expected::Rows(orders.rows(is_paid(position).then_some(position)))
        }
        "tenant" => {
            let tenant = random.below(TENANTS);
            parameters.push(format!("t{tenant}"));
            request.prefix = format!("{}t{tenant}/", request.prefix);
            request.order_by = Some("/created".into());
            request.limit = Some(TOP);
            Expected::Rows(orders.rows(orders.of_tenant(tenant).take(TOP as usize)))
        }
        name @ ("customer" | "customer_count") => {
            parameters.push(format!("c{group}"));
            request.filter = vec![equal("/customer", &parameters[0])];
            match name {
                "customer" => group_rows(),
                _ => Expected::Count(orders.of_group(group).count() as u64),
            }
        }
        "emails" => {
            let positions = [(); 3].map(|()| random.below(orders.count));
            parameters.extend(positions.map(email));
            request.membership = vec![member("/email", OneOf(serde_json::to_string(&parameters)?))];
            Expected::Rows(orders.rows(positions))
        }
        "unshipped" => {
            request.filter = vec![test("/shipped", field_test::Test::Exists(false))];
            Expected::Rows(orders.rows(orders.unshipped()))
        }
        "owner" => {
            parameters.push(owner(group));
            request.filter = vec![test("/owner", field_test::Test::Equal(owner(group)))];
            group_rows()
        }
        "tag" => {
            parameters.push(format!("tag{group}"));
            request.membership = vec![member("/tags", Contains(format!("\"tag{group}\"")))];
            group_rows()
        }
        "paid_count" => {
            request.filter = vec![equal("/status", "paid")];
            Expected::Count(orders.paid())
        }
        other => return Err(format!("unknown workload {other}").into()),
    };
    Ok((Query { request, statement: &job.workload, parameters }, expected))
}

//! An order service: a shop puts orders into a queue, and billing charges each customer once.
//!
//! Billing gets an order at least once: if it dies between the charge and the acknowledgement, or its lease expires,
//! the order is redelivered. `DedupStrategy` has two ways to handle that; one of them is wrong.

use client::{Client, Delivery, NewMessage, WorkOptions};
use engine::ids::MessageId;
use sim::app::Cluster;
use std::array::TryFromSliceError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The queue between the shop and billing.
const ORDERS_QUEUE: &str = "orders";
/// Number of orders that the shop sends.
const ORDERS_COUNT: u64 = 20;

/// How billing avoids charging an order twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DedupStrategy {
    /// Billing tracks the charged orders in memory, and so loses track of them in a crash.
    Remembers,
    /// Billing passes the message id to the payment provider as an idempotency key.
    GivesTheId,
}

/// An external payment provider that no fault affects. Counts charges by customer, once for each key.
#[derive(Clone, Default)]
pub(crate) struct Payments(Arc<Mutex<BTreeMap<u64, Charges>>>);

#[derive(Default)]
struct Charges {
    count: u64,
    keys: BTreeSet<MessageId>,
}

impl Payments {
    /// Charges a customer, unless a charge with the same key was made. The response takes 5 ms.
    pub(crate) async fn charge(&self, customer: u64, key: Option<MessageId>) {
        {
            let mut ledger = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let charges = ledger.entry(customer).or_default();
            if key.is_none_or(|key| charges.keys.insert(key)) {
                charges.count += 1;
            }
        }
        madsim_tokio::time::sleep(Duration::from_millis(5)).await;
    }

    /// How often each customer was charged.
    #[must_use]
    pub(crate) fn charges_per_customer(&self) -> Vec<(u64, u64)> {
        let ledger = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ledger.iter().map(|(customer, charges)| (*customer, charges.count)).collect()
    }
}

/// The billing service: a worker that charges the customer of each order.
pub(crate) async fn run_billing_service(cluster: Cluster, payments: Payments, care: DedupStrategy) {
    let orders = cluster.connect().await.queue(ORDERS_QUEUE);
    let mut charged = BTreeSet::new();
    let bill = |order: Delivery| {
        let (cluster, payments, id) = (cluster.clone(), payments.clone(), order.message.id);
        let is_new = charged.insert(id);
        async move {
            let customer = u64::from_le_bytes(order.message.body[..].try_into()?);
            cluster.note("billing", &format!("has the order of customer {customer}"));
            match care {
                DedupStrategy::Remembers if is_new => payments.charge(customer, None).await,
                DedupStrategy::Remembers => {}
                DedupStrategy::GivesTheId => payments.charge(customer, Some(id)).await,
            }
            cluster.note("billing", &format!("has charged customer {customer}"));
            Ok::<(), TryFromSliceError>(())
        }
    };
    let options = WorkOptions::default().concurrency(4).lease(Duration::from_secs(2));
    orders.work(options, bill).await.expect("a worker outlasts every fault");
}

/// The shop: sends an order for each customer, and sends it again until it is known to be stored. The
/// id stays the same, so that it is stored once.
async fn place_order(client: &Client, customer: u64) {
    let order = NewMessage::to(ORDERS_QUEUE).id(client.mint_id()).body(customer.to_le_bytes());
    while client.queue(&order.to).send(order.clone(), Default::default()).await.is_err() {}
}

/// Drives the test: places the orders, then checks that each customer is eventually charged exactly once.
///
/// # Errors
/// A customer was charged more than once.
pub(crate) async fn run_order_test(cluster: Cluster, payments: Payments) -> Result<(), String> {
    let client = cluster.connect().await;
    let mut pauses = cluster.stream("pauses of the shop");
    for customer in 0..ORDERS_COUNT {
        place_order(&client, customer).await;
        madsim_tokio::time::sleep(Duration::from_millis(pauses.between(0, 400))).await;
    }
    cluster.repaired().await;
    loop {
        let counts = payments.charges_per_customer();
        if let Some((customer, count)) = counts.iter().find(|(_, count)| *count != 1) {
            return Err(format!("customer {customer} was charged {count} times"));
        }
        if counts.len() as u64 == ORDERS_COUNT {
            return Ok(());
        }
        madsim_tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

//! The client examples of the release's README and guides, as printed but for `pub`. `main` runs them.
#![allow(dead_code, reason = "those that need other hosts, or never end, are only compiled")]

mod rust_connect {
    use posthaste::{Client, ConnectError, Options};

    pub async fn connect() -> Result<Client, ConnectError> {
        Client::connect(&["10.0.0.1:7400".into(), "10.0.0.2:7400".into()], Options::default()).await
    }
}

mod rust_send {
    use posthaste::{Client, QueueError, SendOptions};

    pub async fn send(client: &Client) -> Result<(), QueueError> {
        let orders = client.queue("orders");
        let options = SendOptions::default().keyed("order 17", 600_000);
        let accepted = orders.send("one pair of boots".into(), options).await?;
        println!("stored at {}", accepted.sent.receipt.position);
        Ok(())
    }
}

mod rust_work {
    use posthaste::{Client, Delivery, WorkError, WorkOptions};

    pub async fn bill(order: Delivery) -> Result<(), std::io::Error> {
        std::fs::write(format!("invoice-{}", order.message.id), order.message.body)
    }

    pub async fn work(client: &Client) -> Result<(), WorkError> {
        client.queue("orders").work(WorkOptions::default().concurrency(16), bill).await
    }
}

mod rust_consume {
    use posthaste::{Client, QueueError, ReceiveMode, Settlement};
    use std::time::Duration;

    pub async fn consume(client: &Client, process: impl Fn(&[u8]) -> Result<(), String>) -> Result<(), QueueError> {
        let orders = client.queue("orders");
        let lease = ReceiveMode::Lease { millis: 30_000 };
        loop {
            for order in orders.receive(10, lease).wait(Duration::from_secs(20)).await? {
                let retry = (order.delivery.handle, Settlement::Release { delay_millis: 5_000 });
                match process(&order.delivery.message.body) {
                    Ok(()) => orders.settle(&[order.acknowledgement()]).await?,
                    Err(error) => orders.settle(&[retry]).reason(&error).await?,
                };
            }
        }
    }
}

mod rust_retry {
    use posthaste::{Accepted, Client, NewMessage, QueueError, SendOptions};
    use std::time::Duration;

    pub async fn send_until_stored(client: &Client, message: NewMessage) -> Result<Accepted, QueueError> {
        let (orders, message) = (client.queue("orders"), message.id(client.mint_id()));
        loop {
            match orders.send(message.clone(), SendOptions::default()).await {
                Err(error) if error.kind().is_retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
                result => return result,
            }
        }
    }
}

mod topics {
    use posthaste::{Client, Condition, NewMessage, QueueError, ReceiveMode, Refusal, SendOptions, SubscriptionSettings};

    pub async fn bill(client: &Client) -> Result<(), QueueError> {
        let paid = Condition::Equals("kind".into(), "paid".into());
        let orders = client.topic("orders");
        orders.subscribe(SubscriptionSettings::to_queue("billing").matching("eu.#").when(paid)).await?;
        client.topic("invoices").subscribe(SubscriptionSettings::to_queue("mail")).await?;

        let order = NewMessage::default().subject("eu.de").header("kind", "paid").body("one pair of boots");
        orders.publish(order, SendOptions::default()).await?;

        for order in client.queue("billing").receive(10, ReceiveMode::Lease { millis: 30_000 }).await? {
            let invoice = NewMessage::default().body(order.delivery.message.body.clone());
            match client.transaction().ack(&order).publish("invoices", invoice).commit().await {
                // Another worker has the order by now.
                Err(QueueError::Aborted(Refusal::LeaseLost { .. })) => {}
                other => drop(other?),
            }
        }
        Ok(())
    }
}

mod workers_work {
    use posthaste::{Client, Delivery, WorkError, WorkOptions};

    pub async fn bill(order: Delivery) -> Result<(), std::io::Error> {
        println!("attempt {}: {:?}", order.attempt, order.message.body);
        Ok(())
    }

    pub async fn work(client: &Client) -> Result<(), WorkError> {
        client.queue("orders").work(WorkOptions::default().concurrency(16), bill).await
    }
}

mod workers_until {
    use posthaste::{Queue, WorkError, WorkOptions};

    pub async fn work(orders: &Queue, stop: impl Future<Output = ()>) -> Result<(), WorkError> {
        let handler = |order: posthaste::Delivery| async move { String::from_utf8(order.message.body).map(drop) };
        orders.work_until(WorkOptions::default(), stop, handler).await
    }
}

mod workers_jobs {
    use posthaste::{Queue, WorkError, WorkOptions};

    pub async fn print_all(orders: &Queue) -> Result<(), WorkError> {
        let mut jobs = orders.jobs(WorkOptions::default().until_empty());
        while let Some(job) = jobs.recv().await {
            let job = job?;
            match str::from_utf8(&job.delivery.message.body) {
                Ok(text) => {
                    println!("{text}");
                    job.ack().await?
                }
                Err(error) => job.nack(error).await?,
            };
        }
        jobs.close().await
    }
}

mod schedules {
    use posthaste::{Client, QueueError, ScheduleSettings};

    pub async fn add_nightly_report(client: &Client) -> Result<(), QueueError> {
        let settings = ScheduleSettings::new("0 3 * * *").time_zone("Europe/Berlin").body("run");
        client.queue("reports").schedule("nightly").set(settings).await
    }
}

type Outcome = Result<(), Box<dyn std::error::Error>>;

async fn readme() -> Outcome {
    use posthaste::{Client, ReceiveMode};

    let client = Client::connect(&["127.0.0.1:7400".into()], Default::default()).await?;
    let orders = client.queue("orders");
    orders.send("one pair of boots".into(), Default::default()).await?;
    for order in orders.receive(10, ReceiveMode::Lease { millis: 30_000 }).await? {
        orders.settle(&[order.acknowledgement()]).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome {
    let nodes: Vec<String> = std::env::var("POSTHASTE_NODES")?.split(',').map(String::from).collect();
    let client = posthaste::Client::connect(&nodes, Default::default()).await?;
    let orders = client.queue("orders");
    let count = async |name: &str| {
        let all = client.list().await.expect("the cluster answers");
        all.iter().find(|it| it.name == name).map(|it| it.available + it.leased).expect("the queue exists")
    };
    let emptied = async || {
        while count("orders").await > 0 {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };

    rust_send::send(&client).await?;
    rust_send::send(&client).await?;
    assert_eq!(count("orders").await, 1, "the key deduplicates");
    workers_jobs::print_all(&orders).await?;
    assert_eq!(count("orders").await, 0);

    rust_retry::send_until_stored(&client, "a hat".into()).await?;
    workers_until::work(&orders, emptied()).await?;

    rust_retry::send_until_stored(&client, "a coat".into()).await?;
    tokio::select! {
        ended = rust_work::work(&client) => panic!("the worker has ended: {ended:?}"),
        () = emptied() => {}
    }

    rust_retry::send_until_stored(&client, "gloves".into()).await?;
    tokio::select! {
        ended = rust_consume::consume(&client, |_| Ok(())) => panic!("the consumer has ended: {ended:?}"),
        () = emptied() => {}
    }

    topics::bill(&client).await?;
    assert_eq!((count("billing").await, count("mail").await), (0, 1));
    Ok(schedules::add_nightly_report(&client).await?)
}

//! A gateway in a real process: its thread, and the operating system behind its ports.

use crate::config::Config;
use crate::ports::Ports;
use crate::service::{Attachment, prepare};
use server::{Failure, descriptors};
use tokio::net::TcpListener;
use tokio::task::LocalSet;

/// Serves HTTP at `address`, on a thread of its own.
pub fn spawn(address: &str, mut config: Config) -> Result<Attachment, Failure> {
    let refused =
        |error| format!("cannot serve HTTP at {address}: {error}; give a free address with --sqs");
    let runtime = server::runtime::runtime()?;
    let listener = std::net::TcpListener::bind(address).map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener).map_err(refused)?
    };
    tracing::info!(target: "node::http", "serving SQS and HTTP at {}", listener.local_addr().map_err(refused)?);
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| format!("the system gives no entropy: {error}"))?;
    let ports = Ports::new(listener, seed, client::Options::default().now_millis);

    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    config.host_names.extend([address.to_owned(), machine]);
    config.descriptors_max = descriptors::set_aside(config.descriptors_max);
    let (service, attachment) = prepare(config);
    let serve = move || LocalSet::new().block_on(&runtime, service.run(ports));
    std::thread::Builder::new().name("http".to_owned()).spawn(serve).map_err(refused)?;
    Ok(attachment)
}

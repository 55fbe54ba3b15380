//! Three etcd servers, and their lock service through the leader's JSON gateway.

use crate::{Outcome, free_addresses};
use hyper::Request;
use hyper::body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::future::poll_fn;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;

pub(crate) struct Etcd {
    pub(crate) servers: Vec<Child>,
    leader: String,
    home: TempDir,
}

impl Etcd {
    pub(crate) async fn start(program: &str) -> Outcome<Self> {
        let mut it =
            Self { servers: Vec::new(), leader: String::new(), home: tempfile::tempdir()? };
        let addresses = free_addresses(6)?;
        let url = |at: usize| format!("http://{}", addresses[at]);
        let members = [0, 1, 2].map(|node| format!("n{node}={}", url(3 + node))).join(",");
        for node in 0..3 {
            let (clients, peers, mut server) = (url(node), url(3 + node), Command::new(program));
            server.args(["--name", &format!("n{node}"), "--initial-cluster", &members]);
            server.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            server.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            it.servers.push(
                server.current_dir(&it.home).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
            );
        }
        for address in addresses[..3].iter().cycle().take(300) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let status =
                async { call(&mut connect(address).await?, "maintenance/status", json!({})).await };
            if status.await.is_ok_and(|it| it["header"]["member_id"] == it["leader"]) {
                it.leader.clone_from(address);
                return Ok(it);
            }
        }
        Err("etcd has elected no leader".into())
    }

    /// It has one lease for all its turns.
    pub(crate) async fn contender(&self) -> Outcome<impl AsyncFnMut() -> Outcome<()> + use<>> {
        let mut connection = connect(&self.leader).await?;
        let lease = call(&mut connection, "lease/grant", json!({"TTL": 600})).await?;
        Ok(async move || {
            let lock =
                call(&mut connection, "lock/lock", json!({"name": "am9i", "lease": lease["ID"]}))
                    .await?;
            call(&mut connection, "lock/unlock", json!({"key": lock["key"]})).await.map(drop)
        })
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(|it| drop((it.kill(), it.wait())));
    }
}

async fn connect(address: &str) -> Outcome<SendRequest<String>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

async fn call(connection: &mut SendRequest<String>, path: &str, body: Value) -> Outcome<Value> {
    let request =
        Request::post(format!("/v3/{path}")).header("host", "localhost").body(body.to_string())?;
    connection.ready().await?;
    let (mut response, mut bytes) = (pin!(connection.send_request(request).await?), Vec::new());
    while let Some(frame) = poll_fn(|context| response.as_mut().poll_frame(context)).await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    match response.status().is_success() {
        true => Ok(serde_json::from_slice(&bytes)?),
        false => Err(String::from_utf8_lossy(&bytes).into()),
    }
}

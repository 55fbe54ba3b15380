//! The HTTP listener's TLS, verified by OpenSSL with the strict checks that Python 3.13 also applies.

use crate::secured::{curl, pass_file, run_ok_as_user, secure, secure_node};
use crate::support::{Cluster, assert_contains, free_addresses, run, stdout_of_success, until};
use client::Pass;
use engine::ids::NodeId;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// OpenSSL flags for a client that supports neither Ed25519 nor X25519.
const P256_ONLY: [&str; 4] = ["-sigalgs", "ECDSA+SHA256:RSA-PSS+SHA256", "-groups", "P-256"];

/// A secured cluster, and the address of each node's HTTP listener.
fn start(nodes: usize) -> (Cluster, Vec<String>) {
    let (mut cluster, addresses) = (Cluster::init(nodes), free_addresses(nodes));
    secure(&cluster);
    for (node, address) in (1..).zip(&addresses) {
        cluster.start_node(NodeId(node), &["--http", address]);
    }
    run_ok_as_user(&pass_file(&cluster), &["whoami"]);
    (cluster, addresses)
}

/// Makes a request, trusting only the certificates in `trusted`. Returns OpenSSL's report, as an error if the handshake
/// failed. The verification depth is 1, the default of nginx.
fn request(address: &str, trusted: &str, flags: &[&str]) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, trusted).unwrap();
    let mut openssl = Command::new("openssl");
    openssl.args(["s_client", "-connect", address, "-ign_eof", "-verify_return_error"]);
    openssl.args(["-x509_strict", "-purpose", "sslserver", "-verify_depth", "1"]);
    openssl.args(["-verify_hostname", "localhost", "-CAfile"]).arg(file.path()).args(flags);
    openssl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = openssl.spawn().expect("openssl is installed");
    // OpenSSL has exited already if the handshake failed.
    let _ = child.stdin.take().unwrap().write_all(b"GET /queues HTTP/1.0\r\n\r\n");
    let output = child.wait_with_output().unwrap();
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if report.contains("HTTP/1.") { Ok(report) } else { Err(report) }
}

#[test]
fn callers_with_tls_1_2_or_without_ed25519_verify_the_chain_and_resume() {
    let (cluster, addresses) = start(1);
    let trusted = run_ok_as_user(&pass_file(&cluster), &["pass", "authority"]);
    let session = cluster.file("session");
    for version in [&["-tls1_3"][..], &["-tls1_2"], &["-tls1_2", "-no_ticket"]] {
        for algorithms in [&[][..], &P256_ONLY] {
            let with = |flag| {
                let flags = [version, algorithms, &[flag, &session]].concat();
                request(&addresses[0], &trusted, &flags).unwrap()
            };
            let first = with("-sess_out");
            assert_contains(&first, "New, TLS");
            assert_contains(&first, "Peer signature type: ECDSA");
            assert_contains(&with("-sess_in"), "Reused, TLS");
        }
    }
}

#[test]
fn a_caller_that_trusts_only_the_authority_in_a_pass_verifies_the_chain() {
    let (mut cluster, addresses) = start(1);
    let pass = Pass::read(Path::new(&pass_file(&cluster))).unwrap();
    for version in ["-tls1_3", "-tls1_2"] {
        request(&addresses[0], pass.authority(), &[version]).unwrap();
    }
    cluster.kill_all();
    assert_eq!(run_ok_as_user(&pass_file(&cluster), &["pass", "authority"]), pass.authority());
}

#[test]
fn clients_that_trust_both_cas_keep_working_throughout_a_secret_rotation() {
    let (mut cluster, addresses) = start(2);
    let admin = pass_file(&cluster);
    let before = run_ok_as_user(&admin, &["pass", "authority"]);
    let mut take = |step, node| {
        secure_node(&cluster, node, &["--replace", step]);
        cluster.process(NodeId(node)).wait_for_line("the secrets of this node have changed");
    };
    take("begin", 1);
    let both = run_ok_as_user(&admin, &["pass", "authority"]);
    assert!(both.starts_with(&before) && both.matches("BEGIN").count() == 2, "{both}");
    for (step, node) in [("begin", 2), ("switch", 1), ("switch", 2), ("end", 1), ("end", 2)] {
        take(step, node);
        for address in &addresses {
            request(address, &both, &[]).unwrap();
            request(address, &both, &P256_ONLY).unwrap();
        }
    }
    assert_eq!(before.clone() + &run_ok_as_user(&admin, &["pass", "authority"]), both);
    assert_contains(
        &request(&addresses[0], &before, &[]).unwrap_err(),
        "unable to get local issuer",
    );
}

#[tokio::test]
async fn a_client_certificate_authenticates_http_and_top_until_its_user_is_removed() {
    let (cluster, addresses) = start(1);
    let (admin, data) = (pass_file(&cluster), cluster.data(NodeId(1)));
    let [token, pass, pem] = ["token.pass", "shop.pass", "shop.pem"].map(|name| cluster.file(name));
    run_ok_as_user(&admin, &["user", "add", "shop", "--send", "q", "--observe", "--out", &token]);
    stdout_of_success(&run(&["pass", "--data", &data, "--user", "shop", "--out", &pass]));
    assert_contains(&run_ok_as_user(&pass, &["top", "--json"]), &cluster.id.to_string());

    let text = std::fs::read_to_string(&pass).unwrap();
    let field = |name| text.split(&format!("{name} = \"\"\"")).nth(1).unwrap().split('"').next();
    std::fs::write(&pem, ["certificate", "key"].map(|name| field(name).unwrap()).concat()).unwrap();
    let send = |queue: &str| {
        let url = format!("https://{}/queues/{queue}/messages", addresses[0]);
        curl(&["--insecure", "--cert", &pem, "--data", "boots", &url])
    };
    assert_contains(&send("q"), " 20");
    assert_contains(&run_ok_as_user(&admin, &["receive", "q", "--json"]), "\"from\":\"shop\"");
    assert_contains(&send("other"), "`shop` may not send to `other`");
    run_ok_as_user(&admin, &["user", "remove", "shop"]);
    until("the certificate is refused", async || send("q").ends_with(" 401")).await;
    assert_contains(&send("q"), "the client certificate belongs to no user");
}

#[test]
fn a_long_poll_is_denied_when_its_user_is_removed() {
    let (mut cluster, addresses) = start(3);
    let (admin, shop) = (pass_file(&cluster), cluster.file("shop.pass"));
    run_ok_as_user(&admin, &["user", "add", "shop", "--receive", "q", "--out", &shop]);
    let token =
        format!("Authorization: Bearer {}", run_ok_as_user(&shop, &["pass", "token"]).trim());
    let url = format!("https://{}/queues/q/receive?wait=20s", addresses[0]);
    let poll = std::thread::spawn(move || curl(&["--insecure", "-XPOST", "-H", &token, &url]));
    cluster.process(NodeId(1)).wait_for_line("shop connected");
    run_ok_as_user(&admin, &["user", "remove", "shop"]);
    assert_contains(&poll.join().unwrap(), "there is no user `shop` in this cluster");
}

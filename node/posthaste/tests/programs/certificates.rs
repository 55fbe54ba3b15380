//! Client certificates instead of tokens, and certificates from an operator's own authority.

mod revocation;

use crate::secured::{
    as_user, curl, pass_file, run_expecting_refusal, run_ok_as_user, secure, start_secured,
};
use crate::support::{
    Cluster, assert_contains, free_addresses, run, stderr_of, stderr_of_failure, stdout_of_success,
};
use client::Pass;
use engine::ids::NodeId;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A certificate authority other than the cluster's own.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "Authority of the tests");
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for this host, and its key.
    fn issue(&self, host: &str, days: u64) -> (String, String) {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        let end = SystemTime::now() + Duration::from_secs(days * 86_400 + 3_600);
        params.not_after = end.into();
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }
}

#[test]
fn an_operator_supplied_certificate_is_served_and_renewed_without_a_restart() {
    let mut cluster = Cluster::init(1);
    secure(&cluster);
    let (first, second) = (Authority::new(), Authority::new());
    let [certificate, key, trusted] =
        ["certificate.pem", "key.pem", "trusted.pem"].map(|name| cluster.file(name));
    let put = |(chain, its_key): (String, String)| {
        std::fs::write(&certificate, chain).unwrap();
        std::fs::write(&key, its_key).unwrap();
    };
    put(first.issue("localhost", 400));
    let address = free_addresses(1).remove(0);
    let flags = ["--metrics", &address, "--tls-certificate", &certificate, "--tls-key", &key];
    cluster.start_all(&flags);
    let node = cluster.process(NodeId(1));

    let url = format!("https://localhost:{}/healthz", address.rsplit_once(':').unwrap().1);
    let is_trusted = |authority: &Authority| {
        std::fs::write(&trusted, authority.pem()).unwrap();
        curl(&["--cacert", &trusted, &url]).ends_with(" 200")
    };
    assert!(is_trusted(&first) && !is_trusted(&second));
    // A new certificate without its matching key is ignored.
    std::fs::write(&certificate, second.issue("localhost", 400).0).unwrap();
    node.wait_for_line("cannot reload the TLS certificates");
    assert!(is_trusted(&first));
    put(second.issue("localhost", 12));
    node.wait_for_line("reloaded the TLS certificates");
    node.wait_for_line("the HTTPS certificate expires in 12 days");
    assert!(is_trusted(&second) && !is_trusted(&first));
    // Native clients are unaffected: this certificate is only for HTTPS.
    assert!(
        run_ok_as_user(&pass_file(&cluster), &["doctor"]).contains("the cluster has 1 voting node")
    );
}

#[test]
fn a_check_refuses_the_certificates_and_secrets_that_a_start_refuses() {
    let cluster = Cluster::init(1);
    let write = |name: &str, text: &str| {
        std::fs::write(cluster.file(name), text).unwrap();
        cluster.file(name)
    };
    let (chain, its_key) = Authority::new().issue("localhost", 1);
    let (certificate, key) = (write("certificate.pem", &chain), write("key.pem", &its_key));
    let other_key = write("other.pem", &Authority::new().issue("localhost", 1).1);
    let [hollow, hollow_key] = ["CERTIFICATE", "PRIVATE KEY"]
        .map(|kind| write(kind, &format!("-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n")));
    let other_secret = write("secret", &stdout_of_success(&run(&["secret"])));
    let data = cluster.data(NodeId(1));
    let refused = |flags: &[&str], why: &str| {
        for start in [&["start", "--check"][..], &["start"]] {
            assert_contains(
                &stderr_of_failure(1, &run(&[start, &["--data", &data], flags].concat())),
                why,
            );
        }
    };
    let pair = |certificate, key| ["--tls-certificate", certificate, "--tls-key", key];
    refused(&pair(&certificate, &key), "an unsecured cluster, which does not use TLS");
    refused(&["--secret-file", &other_secret], "a secret was given");
    secure(&cluster);
    refused(&["--secret-file", &other_secret], "the given secret differs");
    refused(&["--tls-certificate", &certificate], "tls_certificate and tls_key go together");
    refused(&pair(&key, &key), "key.pem is not a certificate in PEM");
    refused(&pair(&certificate, &certificate), "certificate.pem is not a private key in PEM");
    refused(&pair(&certificate, "no-such-file"), "cannot read no-such-file");
    refused(&pair(&certificate, &other_key), "the key does not match the first certificate");
    refused(&pair(&certificate, &hollow_key), "unsupported key type");
    refused(&pair(&hollow, &key), "CERTIFICATE and ");
    refused(&["--tls-clients-authority", &hollow], "CERTIFICATE: ");
    stdout_of_success(&run(&[
        &["start", "--check", "--data", &data][..],
        &pair(&certificate, &key),
    ]
    .concat()));
}

#[test]
fn a_client_certificate_stops_working_when_its_user_is_removed() {
    let cluster = start_secured(3);
    let admin = pass_file(&cluster);
    let [token, pass] = ["token.pass", "shop.pass"].map(|name| cluster.file(name));
    let add = |out: &str| {
        run_ok_as_user(&admin, &["user", "add", "shop", "--send", "*", "--out", out]);
    };
    let certify = || {
        let data = cluster.data(NodeId(1));
        run(&["pass", "--data", &data, "--user", "shop", "--out", &pass])
    };
    assert!(stderr_of(&certify()).contains("there is no user `shop`"));
    add(&token);
    assert!(certify().status.success());
    assert!(stderr_of(&certify()).contains("cannot write the credentials to"), "the file exists");
    run_ok_as_user(&pass, &["send", "q", "boots"]);
    assert_contains(
        &run_expecting_refusal(&["--pass", &pass, "pass", "token"]),
        "a certificate and no token",
    );
    assert!(
        run_ok_as_user(&admin, &["receive", "q", "--json", "--take"]).contains("\"from\":\"shop\"")
    );
    // The certificate must not work for a later user with the same name.
    run_ok_as_user(&admin, &["user", "remove", "shop"]);
    add(&cluster.file("another.pass"));
    let told = run_expecting_refusal(&["--pass", &pass, "send", "q", "x"]);
    assert_contains(&told, "the client certificate is not registered for user `shop`");
}

#[test]
fn clients_authenticate_with_certificates_from_the_operators_ca() {
    let mut cluster = Cluster::init(1);
    secure(&cluster);
    let authority = Authority::new();
    let [trusted, token] = ["authority.pem", "shop.pass"].map(|name| cluster.file(name));
    std::fs::write(&trusted, authority.pem()).unwrap();
    cluster.start_all(&["--tls-clients-authority", &trusted]);
    let admin = pass_file(&cluster);
    let name = "shop.example.com";
    run_ok_as_user(
        &admin,
        &["user", "add", "shop", "--send", "*", "--certificate", name, "--out", &token],
    );
    assert!(run_ok_as_user(&admin, &["users"]).contains(name));
    let with = |authority: &Authority, host: &str| {
        let (certificate, key) = authority.issue(host, 1);
        let pass = Pass::read(Path::new(&token)).unwrap();
        let pass = pass.with_certificate(certificate, key.into()).unwrap();
        let file = cluster.file("certified.pass");
        std::fs::write(&file, pass.to_text().as_bytes()).unwrap();
        as_user(&file, &["--timeout", "2s", "send", "q", "x"])
    };
    stdout_of_success(&with(&authority, name));
    let told = stderr_of(&with(&authority, "other.example.com"));
    assert_contains(&told, "`posthaste user set shop --certificate NAME`");
    let told = stderr_of_failure(1, &with(&Authority::new(), name));
    assert_contains(&told, "rejected the client certificate");
}

//! User-supplied text is escaped wherever it is printed.

use crate::secured::{as_user, curl, pass_file, run_ok_as_user, secure};
use crate::support::{
    Cluster, assert_contains, free_addresses, parse_json_lines, stderr_of_failure,
};
use engine::ids::NodeId;

/// A name that, unescaped, would forge a line, clear a screen, and lose a character in a pipe.
const NAME: &str = "x\nFORGED \u{1b}[2J\u{9b}\u{7f}\u{2028}y";
const ESCAPED: &str = r"x\nFORGED \u{1b}[2J\u{9b}\u{7f}\u{2028}y";

#[test]
fn names_headers_and_bodies_are_printed_escaped_and_complete() {
    let (mut cluster, metrics) = (Cluster::init(1), free_addresses(1).remove(0));
    secure(&cluster);
    cluster.start_all(&["--metrics", &metrics]);
    let (admin, shop) = (pass_file(&cluster), cluster.file("shop.pass"));
    run_ok_as_user(&admin, &["user", "add", "shop", "--receive", NAME, "--out", &shop]);
    assert_contains(&stderr_of_failure(1, &as_user(&shop, &["send", NAME, "boots"])), ESCAPED);
    assert_contains(&cluster.process(NodeId(1)).wait_for_line("denied to the client"), ESCAPED);

    run_ok_as_user(
        &admin,
        &["queue", "set", NAME, "--max-deliveries", "1", "--dead-letter", "dead"],
    );
    let sent =
        run_ok_as_user(&admin, &["send", NAME, NAME, "--header", &format!("h={NAME}"), "--json"]);
    let id = parse_json_lines(&sent)[0]["id"].as_str().unwrap().to_owned();
    for looking in [&["get", NAME, &id][..], &["browse", NAME]] {
        let json = run_ok_as_user(&admin, &[looking, &["--json"]].concat());
        assert!(json.is_ascii(), "{json}");
        let message = &parse_json_lines(&json)[0];
        for text in [&message["body"], &message["queue"], &message["headers"][0][1]] {
            assert_eq!(text, NAME);
        }
    }

    let token =
        format!("Authorization: Bearer {}", run_ok_as_user(&admin, &["pass", "token"]).trim());
    let page = curl(&["--insecure", "--header", &token, &format!("https://{metrics}/metrics")]);
    assert!(page.contains(r"x\nFORGED") && !page.contains("\nFORGED"), "{page}");

    let handle = run_ok_as_user(&admin, &["receive", NAME]).split('\t').next().unwrap().to_owned();
    assert_contains(&run_ok_as_user(&admin, &["get", NAME, &id]), ESCAPED);
    run_ok_as_user(&admin, &["nack", NAME, &handle]);
    for arguments in [&["users"][..], &["list"], &["queues"], &["doctor"], &["purge", NAME]] {
        let text = String::from_utf8(as_user(&admin, arguments).stdout).unwrap();
        assert!(text.contains(ESCAPED) && !text.contains("\nFORGED"), "{arguments:?}: {text}");
    }
    assert_contains(&cluster.process(NodeId(1)).wait_for_line("admin purges"), ESCAPED);
}

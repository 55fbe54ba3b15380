//! The shell, `receive` and `browse` on a terminal.

use super::tmux::Tmux;
use crate::support::{Cluster, assert_contains, until};
use client::{Client, NewMessage};
use std::os::unix::fs::PermissionsExt;

/// Waits until a queue has so many messages available and leased.
async fn until_counts(client: &Client, queue: &str, counts: (u64, u64)) {
    until(&format!("`{queue}` has {counts:?}"), async || {
        let queues = client.list().await.unwrap();
        queues.iter().any(|it| it.name == queue && (it.available, it.leased) == counts)
    })
    .await;
}

async fn send(client: &Client, from: &str, to: &str, body: &str) {
    client
        .queue(to)
        .send(NewMessage::default().from(from).body(body), Default::default())
        .await
        .unwrap();
}

#[tokio::test]
async fn two_shells_talk_to_each_other_through_a_killed_leader() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let tmux = Tmux::new(&cluster.addresses);
    let [ann, bob] = ["ann", "bob"]
        .map(|name| tmux.open(80, &format!("posthaste shell --as {name} --timeout 1m")));
    bob.wait_for_last_line("bob>");
    bob.type_text("send ann lunch at").wait_for_last_line("lunch at");
    ann.enter("send bob hello, it's me");
    bob.wait_for("Z  ann: hello, it's me\nbob> send ann lunch at");

    cluster.kill(leader);
    bob.type_text(" noon?").press("Enter");
    ann.wait_for("Z  bob: lunch at noon?\nann>");
    ann.enter("send bob yes");
    let screen = bob.wait_for("Z  ann: yes\nbob>");
    assert_eq!(screen.matches("it's me").count(), 1, "{screen}");
    assert_eq!(screen.matches("lunch at").count(), 1, "{screen}");
    for queue in ["ann", "bob"] {
        until_counts(&client, queue, (0, 0)).await;
    }
    ann.enter("quit").wait_for("exit code 0");
    bob.press("C-d").wait_for("exit code 0");
}

#[tokio::test]
async fn a_message_is_acknowledged_only_once_it_is_on_the_screen() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let tmux = Tmux::new(&cluster.addresses);
    let ann = tmux.open(80, "posthaste shell --as ann");
    // Nothing can be shown while the history is searched.
    ann.enter("help").wait_for("Ctrl-D");
    ann.wait_for_last_line("ann>");
    ann.press("C-r").type_text("hel").wait_for("reverse-i-search");
    send(&client, "eve\n", "ann", "a\u{1b}[2J\nb").await;
    until_counts(&client, "ann", (0, 1)).await;
    ann.press("Enter").wait_for(r"Z  eve\n: a\u{1b}[2J\nb");
    until_counts(&client, "ann", (0, 0)).await;

    ann.wait_for_last_line("ann>");
    ann.press("C-r").wait_for("reverse-i-search");
    send(&client, "bob", "ann", "unseen").await;
    until_counts(&client, "ann", (0, 1)).await;
    assert!(!ann.press("C-d").wait_for("exit code 0").contains("unseen"));
    until_counts(&client, "ann", (1, 0)).await;
}

#[tokio::test]
async fn lines_are_completed_and_remembered_and_mistakes_end_nothing() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    send(&client, "", "old orders", "boots").await;
    send(&client, "carla", "ann", "hi").await;
    client.topic("news").create(Default::default()).await.unwrap();
    let tmux = Tmux::new(&cluster.addresses);
    let ann = tmux.open(80, "posthaste shell --as ann; posthaste shell --as again --no-history");
    ann.wait_for("carla: hi\nann>");
    for (typed, completed) in [("se", "send"), ("send c", "send carla"), ("publish n", "news")] {
        ann.type_text(typed).press("Tab").wait_for_last_line(completed);
        ann.press("C-c").wait_for_last_line("ann>");
    }
    ann.type_text("receive ol").press("Tab").wait_for_last_line("receive 'old orders'");
    ann.press("Enter").wait_for("(anonymous): boots");

    ann.enter("publish news extra").wait_for("no queue got a copy");
    ann.enter("browse news2").wait_for("`news2` holds no messages");
    ann.wait_for_last_line("ann>");
    ann.type_text("send z 1\rsend z 2\r");
    until_counts(&client, "z", (2, 0)).await;
    ann.enter("sned bob hi").wait_for("there is no command `sned`");
    ann.enter(" send bob secret").wait_for("stored at");
    ann.wait_for_last_line("ann>");
    ann.paste("send bob pasted\nreceive bob --max 5 --wait 1h").press("Enter");
    ann.wait_for("ann: pasted\nann>");
    // The message shows that the pasted commands run, and the second never ends by itself.
    ann.paste("send bob last\nreceive nothing --wait 1h").press("Enter");
    until_counts(&client, "bob", (1, 0)).await;
    ann.press("C-c").wait_for("interrupted");
    ann.enter("exit").wait_for_last_line("again>");
    ann.enter("list").wait_for("sent in all");

    let file = tmux.home().join(".local/state/posthaste/history");
    let history = std::fs::read_to_string(&file).unwrap();
    assert!(!history.contains("secret") && !history.contains("list"), "{history}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let later = tmux.open(80, "posthaste shell --as ann");
    later.wait_for_last_line("ann>");
    later.press("Up").wait_for_last_line("ann> exit");
}

#[tokio::test]
async fn a_send_with_an_unknown_outcome_is_stored_once_when_it_is_entered_again() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let tmux = Tmux::new(&cluster.addresses);
    let ann = tmux.open(200, "posthaste shell --as ann --no-follow");
    ann.enter("send bob first").wait_for("stored at");
    // Without its followers, the leader takes a send and cannot commit it.
    let followers = Vec::from_iter((1..=3).map(client::NodeId).filter(|node| *node != leader));
    followers.iter().for_each(|node| cluster.kill(*node));
    ann.paste("list --stale\nsend bob second").press("Enter").wait_for("sent in all");
    ann.press("C-c").wait_for("enter the same line again");
    cluster.start_node(followers[0], &[]);
    ann.enter("send bob second");
    ann.enter("send bob third");
    ann.enter("quit").wait_for("exit code 0");
    let stored = client.queue("bob").browse(None, 9).await.unwrap();
    let bodies = Vec::from_iter(stored.iter().map(|it| String::from_utf8_lossy(&it.message.body)));
    assert_eq!(bodies, ["first", "second", "third"]);
}

#[tokio::test]
async fn a_terminated_shell_leaves_its_terminal_usable() {
    let cluster = Cluster::start(1, &[]);
    let tmux = Tmux::new(&cluster.addresses);
    let ann = tmux.open(200, "sh -c 'echo $$ > ~/pid; exec posthaste shell --as ann'; stty -a");
    ann.wait_for_last_line("ann>");
    let pid = std::fs::read_to_string(tmux.home().join("pid")).unwrap();
    let pid = rustix::process::Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert_contains(&ann.wait_for("exit code"), " icanon");
}

#[tokio::test]
async fn receive_and_browse_show_people_the_sender_and_the_time() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let id = client.mint_id();
    let message = NewMessage::default().id(id).from("ann").body("one pair of boots");
    client.queue("q").send(message, Default::default()).await.unwrap();
    let sent_at = client.queue("q").get(id).await.unwrap().unwrap().message.sent_at.to_rfc3339();
    let (tmux, time) = (Tmux::new(&cluster.addresses), &sent_at[11..19]);
    for (columns, command) in [(80, "browse q"), (140, "browse q"), (140, "receive q")] {
        let screen = tmux.open(columns, &format!("posthaste {command}")).wait_for("exit code 0");
        assert_contains(&screen, &id.to_string());
        let line = screen.lines().find(|line| line.ends_with("one pair of boots")).expect(&screen);
        assert_contains(line, &format!("{time}Z  ann"));
    }
}

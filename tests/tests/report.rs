//! The page that `sim report` writes: its contents, and how a browser renders it.

use sim::lockstep::run_traced;
use sim::oracle::Rule;
use sim::outcome::{Outcome, Verdict};
use sim::report::{page::Caption, report};
use sim::scenario::{Fault, Scenario, TimedFault};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Starting a browser on a busy machine takes long.
const BROWSER_S_MAX: u64 = 120;
/// Pages must stay small enough to share.
const PAGE_BYTES_MAX: usize = 4 << 20;

fn page_of(scenario: &Scenario) -> (Outcome, String) {
    let caption = Caption {
        name: format!("seed {}", scenario.seed),
        replay: "sim replay".to_owned(),
        healed_us: scenario.healed_us(),
    };
    report(scenario, &caption, |scenario, trace| run_traced(scenario, trace).outcome)
}

/// A run that violates an invariant: all disks ignore syncs, and then all nodes lose power.
fn failing() -> (Outcome, String) {
    let runs = (0..20).map(|seed| {
        let mut scenario = Scenario { faults: Vec::new(), nodes: 3, ..Scenario::from_seed(seed) };
        scenario.disk.lying_sync = true;
        (scenario.engine, scenario.network) = Default::default();
        scenario.spares = 0;
        scenario.faults_ms = 4_000;
        scenario.faults.push(TimedFault { at_ms: 2_000, fault: Fault::CrashAll });
        for node in 1..=3 {
            scenario.faults.push(TimedFault { at_ms: 2_010, fault: Fault::Restart { node } });
        }
        page_of(&scenario)
    });
    let is_unsafe = |(outcome, _): &(Outcome, String)| match &outcome.verdict {
        Verdict::Safety(violation) => violation.rule != Rule::Recovery && violation.at_us > 0,
        Verdict::Ok | Verdict::Liveness(_) | Verdict::Crash { .. } => false,
    };
    runs.into_iter().find(is_unsafe).expect("disks that lie are found out")
}

fn browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let places = std::env::split_paths(&path);
    places.flat_map(|place| names.map(|name| place.join(name))).find(|file| file.exists())
}

/// The page's DOM after a browser has run it. Each test's `name` selects a separate browser profile.
fn rendered(browser: &Path, name: &str, page: &str, at: &str) -> String {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&folder).expect("a folder for tests");
    let (file, out) = (folder.join("page.html"), folder.join("rendered.html"));
    std::fs::write(&file, page).expect("a page");
    let mut child = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run"])
        .args(["--disable-background-networking", "--disable-component-update", "--disable-sync"])
        .arg(format!("--user-data-dir={}", folder.join("profile").display()))
        .args(["--window-size=1280,900", "--dump-dom"])
        .arg(format!("file://{}#{at}", file.display()))
        .stdout(File::create(&out).expect("a file for the browser's output"))
        .stderr(Stdio::null())
        .spawn()
        .expect("the browser starts");
    let began = Instant::now();
    while child.try_wait().expect("a child of ours").is_none() {
        if began.elapsed() > Duration::from_secs(BROWSER_S_MAX) {
            child.kill().expect("a child of ours");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let text = std::fs::read_to_string(&out).expect("what the browser wrote");
    // Strips the embedded data, so that only rendered output is matched.
    let (before, data) = text.split_once("<script type=\"application/json\"").expect("the data");
    let (_, after) = data.split_once("</script>").expect("the end of the data");
    format!("{before}{after}")
}

#[test]
fn a_page_tells_the_broken_rule_and_what_nodes_did_before() {
    let (outcome, page) = failing();
    let Verdict::Safety(violation) = &outcome.verdict else { panic!("{outcome:?}") };
    assert!(page.len() < PAGE_BYTES_MAX, "{} bytes", page.len());
    for told in [
        format!("\"rule\":\"{}\"", violation.rule),
        format!("\"focus_us\":{}", violation.at_us),
        "{\"fault\":\"power off all nodes\"}".to_owned(),
        "{\"turn\":[\"leads\",\"becomes leader in term 1\"]}".to_owned(),
        "\"sends\":".to_owned(),
        "\"state\":".to_owned(),
    ] {
        assert!(page.contains(&told), "the page does not contain {told}");
    }
    let Some(browser) = browser() else {
        return eprintln!("no browser here: what it makes of the page is not looked at");
    };
    let shown = rendered(&browser, "failure", &page, "");
    assert!(shown.contains("data-shown="), "the page's script did not finish");
    assert!(shown.contains(&format!("{} is violated", violation.rule)), "no headline");
    // Render the state at 2 s, when all three nodes lose power.
    let shown = rendered(&browser, "failure", &page, "2.000000");
    assert_eq!(shown.matches("role down").count(), 3, "not the state at the step");
    assert!(shown.contains("2.000000 s"), "not the step that was asked for");
}

#[test]
fn a_run_without_a_failure_has_a_page_too() {
    let (outcome, page) = page_of(&Scenario::from_seed(5));
    assert_eq!(outcome.verdict, Verdict::Ok);
    assert!(page.len() < PAGE_BYTES_MAX, "{} bytes", page.len());
    if let Some(browser) = browser() {
        let shown = rendered(&browser, "success", &page, "");
        assert!(shown.contains("data-shown=") && shown.contains("every rule held"));
    }
}

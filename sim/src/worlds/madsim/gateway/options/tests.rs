//! Checks that the generator leaves out no parameter, and draws both valid and invalid entries.

use super::call::Call;
use super::generator::Generator;
use super::message::{Attribute, md5_of_attributes};
use super::setup::{Destination, Queue, Setup};
use super::validity;
use std::collections::BTreeSet;

/// The files of the gateway on the path of a message. The tour may cover the parameters of the others.
const MESSAGE_PATH: [&str; 6] =
    ["sqs/send", "sqs/receive", "sqs/settle", "sns/publish", "aws/content", "aws/call"];
/// How the gateway reads a parameter.
const READERS: [&str; 8] =
    [".text", ".required", ".number", ".list", ".text_list", ".map", ".pairs", "given"];

fn calls(seed: u64) -> (Setup, Vec<(Destination, Call)>, Vec<Call>) {
    let (setup, mut generator) = (Setup::draw(seed, None), Generator::new(seed));
    let destinations = [Destination::Queue, Destination::Topic].repeat(10);
    let sends = Vec::from_iter(destinations.into_iter().map(|to| (to, generator.send(&setup, to))));
    let receive = generator.receive(&setup, Queue::Direct, true);
    let settlement = generator.settlement(&setup, Queue::Direct, &["handle".to_owned()]);
    (setup, sends, vec![receive, settlement])
}

/// The names that a source file reads from requests.
fn parameters_read(source: &str) -> BTreeSet<&str> {
    let code = source.split("#[cfg(test)]").next().unwrap_or_default();
    let reads = code.match_indices("(\"").filter(|(at, _)| {
        let mut before = READERS.iter().filter_map(|it| code[..*at].strip_suffix(it));
        before.any(|it| !it.trim_end().ends_with("output"))
    });
    reads.filter_map(|(at, _)| code[at + 2..].split('"').next()).collect()
}

#[test]
fn every_parameter_that_the_gateway_reads_is_generated_or_in_the_tour() {
    let all = (0..100).map(calls).flat_map(|it| it.1.into_iter().map(|it| it.1).chain(it.2));
    let generated = String::from_iter(all.map(|call| call.request().body));
    let tour = [include_str!("../tour/sqs.txt"), include_str!("../tour/sns.txt")].concat();
    let [generated, tour] = [&generated, &tour]
        .map(|text| BTreeSet::from_iter(text.split(|it: char| !it.is_ascii_alphanumeric())));
    let (mut count, mut missing) = (0, Vec::new());
    for folder in ["sqs", "sns", "aws"] {
        for file in std::fs::read_dir(format!("../node/gateway/src/{folder}")).expect(folder) {
            let path = file.expect("a file").path();
            let source = std::fs::read_to_string(&path).expect("text");
            let may_be_in_tour =
                !MESSAGE_PATH.iter().any(|it| path.with_extension("").ends_with(it));
            for name in parameters_read(&source) {
                count += 1;
                // In a form, the quotes of a JSON value are encoded as `%22`.
                let is_generated =
                    generated.contains(name) || generated.contains(&*format!("22{name}"));
                if !(is_generated || may_be_in_tour && tour.contains(name)) {
                    missing.push(format!("{name} of {}", path.display()));
                }
            }
        }
    }
    assert!(
        count > 50 && missing.is_empty(),
        "{count} are read, and these never sent: {missing:#?}"
    );
}

#[test]
fn sends_break_every_rule_and_many_break_none() {
    let (mut codes, mut valid, mut all) = (BTreeSet::new(), 0, 0);
    for (setup, sends, _) in (0..200).map(calls) {
        for (to, call) in sends {
            let (validity, _) = validity::of_send(&setup, to, &call);
            codes.extend(
                validity.entries.iter().chain([&validity.call]).flat_map(|it| it.0.clone()),
            );
            valid += usize::from(validity.call.0.is_empty());
            all += 1;
        }
    }
    assert_eq!(codes.len(), 12, "{codes:?}");
    assert!((50..90).contains(&(100 * valid / all)), "{valid} of {all}");
}

#[test]
fn the_digest_of_attributes_has_lengths_and_a_transport_byte() {
    let bytes = b"\0\0\0\x01a\0\0\0\x06String\x01\0\0\0\x02hi";
    let expected = format!("{:x}", md5::compute(bytes));
    assert_eq!(md5_of_attributes(&[Attribute::string("a", "hi")]), Some(expected));
}

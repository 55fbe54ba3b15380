#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::*;
use crate::NewMessage;
use engine::ids::MessageId;
use proptest::prelude::*;
use serde_json::json;

fn parse(policy: &str, scope: FilterScope) -> Result<Policy, BadValue> {
    Policy::parse(&Filter::new(policy, scope))
}

fn message(body: &str, headers: &[(&str, &str)]) -> Message {
    let new = NewMessage { to: "t".into(), ..NewMessage::default() };
    let headers = headers.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    Message { headers, body: body.into(), ..new.into_message(|| MessageId([1; 16])).unwrap() }
}

fn body_passes(policy: &str, body: &str) -> bool {
    parse(policy, FilterScope::Body).unwrap().matches(&message(body, &[]))
}

fn attributes_pass(policy: &str, headers: &[(&str, &str)]) -> bool {
    parse(policy, FilterScope::Attributes).unwrap().matches(&message("", headers))
}

#[test]
fn no_valid_json_in_another_field_keeps_a_body_from_matching() {
    let nested =
        |open: &str, close: &str| format!("{}1{}", open.repeat(100_000), close.repeat(100_000));
    let (arrays, objects, digits) = (nested("[", "]"), nested(r#"{"":"#, "}"), "9".repeat(401));
    for other in [r#""hi \ud83d""#, r#"{"\udc00\"":"}\\"}"#, "1e999", &digits, &arrays, &objects] {
        let body = |kind| format!("\u{feff}{{\"note\" : {other}, \"k\\u0069nd\": \"{kind}\"}}");
        assert!(body_passes(r#"{"kind":["paid"]}"#, &body("paid")), "{other:.20}");
        assert!(!body_passes(r#"{"kind":["paid"]}"#, &body("open")), "{other:.20}");
    }
    assert!(body_passes(r#"{"a":[{"prefix":"hi"}]}"#, r#"{"a":"hi \ud83d"}"#));
    assert!(body_passes(r#"{"a":[{"numeric":[">",5]}]}"#, r#"{"a":1e999}"#));
    assert!(attributes_pass(
        r#"{"a":["b"]}"#,
        &[("a", r#"["\ud83d","b"]"#), ("sqs:type:a", "String.Array")]
    ));
}

#[test]
fn large_integers_are_compared_exactly() {
    let policy = r#"{"id":[1234567890123456789]}"#;
    assert!(body_passes(policy, r#"{"id":1234567890123456789}"#));
    assert!(!body_passes(policy, r#"{"id":1234567890123456790}"#));
}

#[test]
fn a_header_is_a_number_too_unless_it_came_through_sns() {
    let policy = r#"{"price":[{"numeric":[">",100]}]}"#;
    assert!(attributes_pass(policy, &[("price", "150")]));
    assert!(["99", "inf", "many"].iter().all(|it| !attributes_pass(policy, &[("price", it)])));
    assert!(!attributes_pass(policy, &[("price", "150"), (TOPIC_ARN_HEADER, "arn")]));
}

#[test]
fn each_rule_takes_its_values_and_no_others() {
    let cases: &[(&str, &[&str], &[&str])] = &[
        (r#""a""#, &[r#""a""#, r#"["b",["a"]]"#], &[r#""A""#, r#""ab""#, "[]", r#"{"a":"a"}"#]),
        ("5", &["5", "5.0", "0.5e1"], &[r#""5""#, "-5"]),
        ("0", &["-0.0"], &["false", "null"]),
        ("true,null", &["true", "null"], &["false", r#""true""#]),
        (r#"{"exists":true}"#, &["null", r#""""#, "[1]"], &["[]", r#"{"a":1}"#]),
        (r#"{"exists":false}"#, &["[]"], &["0"]),
        (r#"{"prefix":"ab"}"#, &[r#""ab""#, r#"["aa","abc","b"]"#], &[r#"["a","b","cab"]"#, "1"]),
        (r#"{"suffix":"é.png"}"#, &[r#"["a","café.png"]"#], &[r#"["gnp.é","e.png"]"#]),
        (r#"{"equals-ignore-case":"Öl"}"#, &[r#""öL""#], &[r#""öle""#]),
        (
            r#"{"cidr":"10.0.0.7/24"}"#,
            &[r#"["x","10.0.0.0"]"#, r#""10.0.0.255""#],
            &[r#"["10.0.1.0","::1"]"#],
        ),
        (r#"{"cidr":"fd00::/8"}"#, &[r#""fdff::1""#], &[r#"["fe00::","10.0.0.1"]"#]),
        (r#"{"numeric":["=",3.015e2]}"#, &["301.5"], &["301", r#""301.5""#]),
        (r#"{"numeric":["<",0]}"#, &["-1e-300"], &["0", "-0.0", "null", "true"]),
        (r#"{"numeric":[">=",-1]}"#, &["-1", "1e300"], &["-1.001", r#""a""#]),
        (r#"{"numeric":[">",0,"<=",150]}"#, &["0.001", "150", "[-1,7]"], &["0", "[-1,151]"]),
        (r#"{"anything-but":["a",1]}"#, &[r#""b""#, r#"["a",2]"#], &[r#"["a",1.0]"#, "[]"]),
        (r#"{"anything-but":"a"}"#, &[r#""b""#], &[r#""a""#]),
        (
            r#"{"anything-but":{"prefix":"b"}}"#,
            &[r#"["a","b"]"#, r#"["b","c"]"#],
            &[r#"["b","bc"]"#, "[]"],
        ),
        (
            r#"{"anything-but":{"suffix":"b"}}"#,
            &[r#"["ab","ba"]"#, r#"["b",1]"#],
            &[r#"["b","ab"]"#, "[]"],
        ),
        (r#"{"wildcard":"a*b*a"}"#, &[r#""aba""#, r#"["aa","a/b.ba"]"#], &[r#"["aca","Aba",1]"#]),
        (r#"{"wildcard":"\\**\\\\"}"#, &[r#""*a\\""#], &[r#"["a\\","*a"]"#]),
        (r#"{"anything-but":{"wildcard":"*b*"}}"#, &[r#"["b","c"]"#, "1"], &[r#""abc""#, "[]"]),
    ];
    for (rules, taken, left) in cases {
        for value in taken.iter().chain(*left) {
            let passes =
                body_passes(&format!(r#"{{"k":[{rules}]}}"#), &format!(r#"{{"k":{value}}}"#));
            assert_eq!(passes, taken.contains(value), "{rules} on {value}");
        }
    }
}

#[test]
fn all_keys_and_one_alternative_must_hold() {
    let policy = r#"{"a":[1],"$or":[{"b":[1]},{"c":{"$or":[{"d":[1]},{"e":[1]}]}}]}"#;
    assert!(body_passes(policy, r#"{"a":1,"b":1}"#));
    assert!(body_passes(policy, r#"{"a":1,"c":{"e":1}}"#));
    assert!(!body_passes(policy, r#"{"a":1,"e":1}"#));
    assert!(!body_passes(policy, r#"{"b":1}"#));
}

#[test]
fn a_body_is_an_object_whose_dots_and_arrays_are_looked_through() {
    for policy in [r#"{"a":{"b":[1]}}"#, r#"{"a.b":[1]}"#] {
        for body in [r#" {"a":{"b":1}}"#, r#"{"a.b":1}"#, r#"{"a":[[{"b":2},{"b":[1]}]]}"#] {
            assert!(body_passes(policy, body), "{policy} on {body}");
        }
        assert!(!body_passes(policy, r#"{"a":1,"b":1,"":{"a":{"b":1}}}"#));
    }
    let absent = r#"{"a":[{"exists":false}]}"#;
    assert!(body_passes(absent, "{}"));
    for body in ["", "boots", "[{}]", "{} {}", r#"{"b":"#] {
        assert!(!body_passes(absent, body), "{body:.20}");
    }
}

#[test]
fn attributes_have_the_types_that_the_gateway_notes() {
    let typed = |rule, kind, text| {
        attributes_pass(&format!(r#"{{"k":[{rule}]}}"#), &[("k", text), ("sqs:type:k", kind)])
    };
    assert!(attributes_pass(r#"{"k":["5"]}"#, &[("k", "4"), ("k", "5")]));
    assert!(!attributes_pass(r#"{"k":[5]}"#, &[("k", "5"), (TOPIC_ARN_HEADER, "arn")]));
    assert!(typed("5", "Number", "5.0") && typed("5", "Number.int", "+005"));
    assert!(!typed(r#""5""#, "Number", "5"));
    assert!(typed("5", "String.Array", r#"["a",5]"#) && !typed("5", "String.List", "[5]"));
    assert!(typed(r#"{"exists":true}"#, "String.Array", "[]"));
    assert!(typed(r#""a""#, "String.Array", "a"));
    assert!(
        !typed(r#""AA==""#, "Binary", "AA==") && typed(r#"{"exists":false}"#, "Binary", "AA==")
    );
}

#[test]
fn an_absent_attribute_needs_another_one() {
    let absent = r#"{"k":[{"exists":false}]}"#;
    assert!(attributes_pass(absent, &[("other", "1")]));
    assert!(!attributes_pass(absent, &[("sqs:trace", "1")]));
    assert!(!attributes_pass(r#"{"k":[{"anything-but":"a"}]}"#, &[("other", "1")]));
}

#[test]
fn a_refusal_names_its_place() {
    let long = format!(r#"{{"{}":[1]}}"#, "k".repeat(PATH_BYTES_MAX + 1));
    for (policy, expected) in [
        ("{", "the filter policy: invalid JSON"),
        ("[]", "the filter policy: expected a JSON object"),
        ("{}", "the filter policy: an object must not be empty"),
        (r#"{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1],"f":[1]}"#, "too many keys: 6"),
        (r#"{"a":"x"}"#, "key `a`: expected a list"),
        (r#"{"a":{"b":[]}}"#, "key `a.b`: a list of rules must not be empty"),
        (r#"{"a":{}}"#, "key `a`: an object must not be empty"),
        (r#"{"$or":[{"a":[1]}]}"#, "key `$or`: expected a list of two"),
        (r#"{"a":[1,[2]]}"#, "key `a`, rule 2: a rule must be"),
        (r#"{"a":[{"prefix":"a","suffix":"b"}]}"#, "rule 1: a rule must be"),
        (r#"{"a":[{"regex":"a"}]}"#, "rule 1: unknown operator `regex`"),
        (r#"{"a":[{"exists":"no"}]}"#, "`exists` takes"),
        (r#"{"a":[{"cidr":"10.0.0.0/33"}]}"#, "`cidr` takes"),
        (r#"{"a":[{"anything-but":[]}]}"#, "`anything-but` takes"),
        (r#"{"a":[{"numeric":[">",5,"<",5]}]}"#, "`numeric` takes"),
        (r#"{"a":[{"numeric":["<",5,">",1]}]}"#, "`numeric` takes"),
        (r#"{"a":[{"numeric":["=","5"]}]}"#, "`numeric` takes"),
        (r#"{"a":[{"wildcard":"a**"}]}"#, "`wildcard` takes"),
        (r#"{"a":[{"wildcard":"\\a"}]}"#, "`wildcard` takes"),
        (
            &json!({"a": vec![json!({"wildcard": "*a*a*"}); 11]}).to_string(),
            "too many wildcards: 33",
        ),
        (&long, "limited to 1024 bytes"),
        (&" ".repeat(65_537), "too large: 65537 bytes"),
    ] {
        let refusal = parse(policy, FilterScope::Body).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{policy:.80}: {refusal}");
    }
    let nested = parse(r#"{"a":{"b":[1]}}"#, FilterScope::Attributes).unwrap_err();
    assert_eq!(nested.place, "the filter policy, key `a`");
}

#[test]
fn lists_multiply_by_their_depth_and_alternatives_add() {
    let list = |length| Vec::from_iter(0..length);
    let is_allowed =
        |policy: serde_json::Value| parse(&policy.to_string(), FilterScope::Body).is_ok();
    assert!(is_allowed(json!({"a": list(10), "b": list(15)})));
    assert!(!is_allowed(json!({"a": list(151)})));
    assert!(
        is_allowed(json!({"a": {"b": list(75)}})) && !is_allowed(json!({"a": {"b": list(76)}}))
    );
    assert!(is_allowed(json!({"a": list(2), "$or": [{"b": list(70)}, {"c": list(5)}]})));
    assert!(!is_allowed(json!({"a": list(2), "$or": [{"b": list(70)}, {"c": list(6)}]})));
}

/// Trying each rule on each value would take three billion comparisons.
#[test]
fn the_most_rules_meet_a_long_array() {
    let policies = Vec::from_iter((0..200).map(|policy| {
        let rules =
            Vec::from_iter((0..150).map(|rule| json!({"suffix": format!("{policy}-{rule}")})));
        parse(&json!({"k": rules}).to_string(), FilterScope::Body).unwrap()
    }));
    let values = Vec::from_iter((0..100_000).map(|it| it.to_string()).chain(["x0-149".into()]));
    let message = message(&json!({"k": values}).to_string(), &[]);
    let passed = Vec::from_iter(Policy::match_each(policies.iter(), &message));
    assert_eq!(passed, Vec::from_iter((0..200).map(|policy| policy == 0)));
}

proptest! {
    #[test]
    fn ranks_sort_as_their_numbers(one: f64, other: f64) {
        prop_assert_eq!(Some(rule::rank(one).cmp(&rule::rank(other))), one.partial_cmp(&other));
    }

    #[test]
    fn a_look_up_agrees_with_trying_each_value(
        texts in prop::collection::vec("[abé]{0,3}", 0..5),
        operand in "[abé]{0,2}",
    ) {
        let body = json!({"k": texts}).to_string();
        let passes = |rule: serde_json::Value| body_passes(&json!({"k": [rule]}).to_string(), &body);
        let any = |holds: &dyn Fn(&String) -> bool| texts.iter().any(holds);
        prop_assert_eq!(passes(json!({"prefix": operand})), any(&|it| it.starts_with(&operand)));
        prop_assert_eq!(passes(json!({"suffix": operand})), any(&|it| it.ends_with(&operand)));
        let other = json!({"anything-but": {"prefix": operand}});
        prop_assert_eq!(passes(other), any(&|it| !it.starts_with(&operand)));
        let other = json!({"anything-but": {"suffix": operand}});
        prop_assert_eq!(passes(other), any(&|it| !it.ends_with(&operand)));
    }

    #[test]
    fn a_wildcard_agrees_with_backtracking(
        texts in prop::collection::vec("[aé]{0,5}", 0..4),
        pattern in r"\*?([aé]\*?){0,4}",
    ) {
        let body = json!({"k": texts}).to_string();
        let passes = |rule: serde_json::Value| body_passes(&json!({"k": [rule]}).to_string(), &body);
        let fits = |text: &String| backtrack(pattern.as_bytes(), text.as_bytes());
        prop_assert_eq!(passes(json!({"wildcard": pattern})), texts.iter().any(fits));
        prop_assert_eq!(passes(json!({"anything-but": {"wildcard": pattern}})), !texts.iter().all(fits));
    }
}

fn backtrack(pattern: &[u8], text: &[u8]) -> bool {
    match pattern {
        [] => text.is_empty(),
        [b'*', rest @ ..] => (0..=text.len()).any(|at| backtrack(rest, &text[at..])),
        [first, rest @ ..] => text.first() == Some(first) && backtrack(rest, &text[1..]),
    }
}

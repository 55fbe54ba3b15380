//! Nothing acknowledged is lost: at the end every message that was accepted and not removed is in its queue, in the
//! right order, and nothing else is.

use super::model::Model;
use super::{Rule, Violation};
use crate::history::request::Request;
use crate::support::difference;
use crate::trace::format;
use engine::ids::{NodeId, Position};
use queues::{Inquiry, Outcome, Query, Reply, SubscriptionsOf, TopicInquiry};

/// The most queues or messages that one query may ask for.
const PAGE_MAX: u32 = 4_096;

/// Compares the list of a node's queues, and the first page of each, with the replayed model. `query` asks the node's
/// state machine, or looks up answers that were collected beforehand.
///
/// # Errors
/// [`Rule::NothingLost`] with the first queue that differs.
pub fn check(
    at_us: u64,
    node: NodeId,
    model: &Model,
    query: impl Fn(&Query) -> Reply,
) -> Result<(), Violation> {
    let names = model.queues.queue_names().map(str::to_owned);
    let list = Query::List { after: None, max: PAGE_MAX };
    let questions = names.map(|queue| Query::Browse { queue, after: None, max: PAGE_MAX });
    core::iter::once(list)
        .chain(questions)
        .try_for_each(|it| compare(at_us, node, model, &it.clone().into(), &query(&it)))
}

/// Like [`check`], but also checks the description and all pages of each queue and topic, for simulations whose nodes can still be
/// queried.
pub(crate) fn check_all_pages(
    at_us: u64,
    node: NodeId,
    model: &Model,
    query: impl Fn(&Request) -> Reply,
) -> Result<(), Violation> {
    check(at_us, node, model, |it| query(&it.clone().into()))?;
    let ask = |question: Request| {
        let found = query(&question);
        compare(at_us, node, model, &question, &found).map(|()| found)
    };
    let browse = |page: &dyn Fn(Option<Position>) -> Request| {
        let mut after = None;
        while let Reply::Browsed(found) = ask(page(after))?
            && let Some(last) = found.last()
        {
            after = Some(last.place);
        }
        Ok::<(), Violation>(())
    };
    for queue in model.queues.queue_names() {
        ask(Request::Inquiry(Inquiry::Describe { queue: queue.to_owned() }))?;
        ask(Request::Inquiry(Inquiry::DescribeInDetail { queue: queue.to_owned() }))?;
        browse(&|after| {
            Request::Query(Query::Browse { queue: queue.to_owned(), after, max: PAGE_MAX })
        })?;
    }
    let inquire = |inquiry| ask(Request::Inquiry(Inquiry::Topics(inquiry)));
    inquire(TopicInquiry::List { after: None, max: PAGE_MAX })?;
    for topic in model.queues.topic_names() {
        inquire(TopicInquiry::Describe { topic: topic.to_owned() })?;
        let page = |after| TopicInquiry::Browse { topic: topic.to_owned(), after, max: PAGE_MAX };
        browse(&|after| Request::Inquiry(Inquiry::Topics(page(after))))?;
    }
    let page =
        |after| TopicInquiry::Subscriptions { of: SubscriptionsOf::Cluster, after, max: PAGE_MAX };
    let mut after = 0;
    while let Some(Outcome::Subscriptions(found)) = Outcome::of(&inquire(page(after))?)
        && let Some(last) = found.last()
    {
        after = last.id;
    }
    let audit = model.queues.audit(&|inquiry| Outcome::of(&query(&Request::Inquiry(inquiry))));
    audit.map_err(|what| Violation::new(Rule::NothingLost, at_us, format!("node {node}, {what}")))
}

/// The part of [`check_all_pages`] that is cheap enough for every entry: the counts and settings of each queue.
pub(crate) fn check_descriptions(
    at_us: u64,
    node: NodeId,
    model: &Model,
    query: impl Fn(&Request) -> Reply,
) -> Result<(), Violation> {
    model.queues.queue_names().try_for_each(|queue| {
        let question = Request::Inquiry(Inquiry::Describe { queue: queue.to_owned() });
        compare(at_us, node, model, &question, &query(&question))
    })
}

fn compare(
    at_us: u64,
    node: NodeId,
    model: &Model,
    question: &Request,
    found: &Reply,
) -> Result<(), Violation> {
    let expected = model.queues.read(question);
    if expected == *found {
        return Ok(());
    }
    let difference = difference::between_replies(&expected, found);
    let explanation = format!("node {node}, `{}`: {difference}", format::request(question));
    Err(Violation::new(Rule::NothingLost, at_us, explanation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::message;
    use engine::hlc::Hlc;
    use engine::ids::{LogIndex, Term};
    use engine::state_machine::CommandContext;
    use queues::Command;

    #[test]
    fn a_difference_behind_the_first_page_is_noticed() {
        let [model, other] = [5_000, 5_001].map(|last| {
            let mut model = Model::new(1_000, 1);
            for offset in (0..PAGE_MAX).chain([last]) {
                let send = Command::Send { messages: vec![message(offset.into(), "q")] };
                let (term, index, log_time) = (Term(1), LogIndex(1), Hlc::ZERO);
                model.queues.apply(CommandContext { term, index, log_time, offset }, &send.into());
            }
            model
        });
        let check = |node: &Model| check_all_pages(0, NodeId(1), &model, |it| node.queues.read(it));
        assert_eq!(check(&model), Ok(()));
        let violation = check(&other).expect_err("the last message differs").to_string();
        assert!(violation.contains("got 5007"), "{violation}");
    }
}

//! Tape (replay script) lines for the timed requests of clients and the operator, and for disk stalls.

use super::Address;
use super::ask::ClientOperation;
use crate::support::line_parser::{Seconds, Words};
use core::fmt;
use core::str::FromStr;
use engine::ids::NodeId;
use engine::raft::{Change, ChangeRequest, Leave, Step};

/// `0.012000 c0 send q1 m0.3`: what a client asks, and when.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// Microseconds from the start.
    pub at_us: u64,
    /// The client's number, from 0.
    pub client: u64,
    /// The client's request.
    pub ask: ClientOperation,
    /// Which node is to answer, if the request is a read.
    pub place: ReadTarget,
}

/// Which node is to answer a read, and with what consistency.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ReadTarget {
    /// The node that the client believes to be the leader.
    #[default]
    Leader,
    /// `from n2`: the read is sent to the given node, which answers it only if it is the leader.
    From(u64),
    /// `here n2`: the given node answers the read linearizably, even if it is a follower.
    Here(u64),
    /// `stale n2`: the given node answers the read from its local state, which may be stale.
    Stale(u64),
}

/// A request of the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperatorAction {
    /// A membership change.
    Change(ChangeRequest),
    /// A leadership transfer, to the given node if there is one.
    Transfer(Option<NodeId>),
}

/// `1.200000 transfer n2`: what the operator asks, and when.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimedAdminAction {
    /// Microseconds from the start.
    pub at_us: u64,
    /// The operator's request.
    pub deed: OperatorAction,
}

/// `n1 life 2 job 17 stalls 12000 us`: a disk job that takes longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stall {
    /// The node, its incarnation, and the job's number in that incarnation, all counted from 1.
    pub job: [u64; 3],
    /// Extra latency, in microseconds.
    pub by_us: u64,
}

impl fmt::Display for ReadTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => Ok(()),
            Self::From(node) => write!(f, " from n{node}"),
            Self::Here(node) => write!(f, " here n{node}"),
            Self::Stale(node) => write!(f, " stale n{node}"),
        }
    }
}

impl ReadTarget {
    /// The node that is to answer, if a specific one is given.
    #[must_use]
    pub const fn node(self) -> Option<u64> {
        match self {
            Self::Leader => None,
            Self::From(node) | Self::Here(node) | Self::Stale(node) => Some(node),
        }
    }

    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        for (word, place) in
            [("from", Self::From as fn(u64) -> Self), ("here", Self::Here), ("stale", Self::Stale)]
        {
            if words.takes(word) {
                return words.number("n").map(place);
            }
        }
        Ok(Self::Leader)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_us, client, ask, place } = self;
        write!(f, "{} {} {ask}{place}", Seconds(*at_us), Address::Client(*client))
    }
}

impl FromStr for Operation {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let (at_us, client) = (words.time_us()?, words.number("c")?);
        let (ask, place) = (ClientOperation::read(&mut words)?, ReadTarget::read(&mut words)?);
        words.end()?;
        Ok(Self { at_us, client, ask, place })
    }
}

impl fmt::Display for TimedAdminAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", Seconds(self.at_us))?;
        match &self.deed {
            OperatorAction::Transfer(None) => f.write_str("transfer"),
            OperatorAction::Transfer(Some(to)) => write!(f, "transfer n{to}"),
            OperatorAction::Change(ChangeRequest::Leave) => f.write_str("leave"),
            OperatorAction::Change(ChangeRequest::Cancel) => f.write_str("cancel"),
            OperatorAction::Change(ChangeRequest::Change(change)) => {
                let steps: Vec<String> = change.steps.iter().map(step_text).collect();
                // The verb `stage` means that a separate request ends the joint-consensus phase.
                let verb = if change.leave == Leave::Explicit { "stage" } else { "change" };
                write!(f, "{verb} {}", steps.join(" and "))
            }
        }
    }
}

pub(crate) fn step_text(step: &Step) -> String {
    match step {
        Step::Add { address, is_joining: false, .. } => format!("add {address}"),
        Step::Add { address, is_joining: true, .. } => format!("join {address}"),
        Step::Promote(node) => format!("promote n{node}"),
        Step::Demote(node) => format!("demote n{node}"),
        Step::Remove(node) => format!("remove n{node}"),
    }
}

fn read_step(words: &mut Words<'_>) -> Result<Step, String> {
    Ok(match words.word("a step")? {
        word @ ("add" | "join") => Step::Add {
            address: words.word("an address")?.to_owned(),
            claim: None,
            is_joining: word == "join",
        },
        "promote" => Step::Promote(NodeId(words.number("n")?)),
        "demote" => Step::Demote(NodeId(words.number("n")?)),
        "remove" => Step::Remove(NodeId(words.number("n")?)),
        word => return Err(words.wrong(&format!("no member is to {word:?}"))),
    })
}

impl FromStr for TimedAdminAction {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let at_us = words.time_us()?;
        let deed = match words.word("a deed")? {
            "transfer" if !words.has_more() => OperatorAction::Transfer(None),
            "transfer" => OperatorAction::Transfer(Some(NodeId(words.number("n")?))),
            "leave" => OperatorAction::Change(ChangeRequest::Leave),
            "cancel" => OperatorAction::Change(ChangeRequest::Cancel),
            verb @ ("change" | "stage") => {
                let mut steps = vec![read_step(&mut words)?];
                while words.takes("and") {
                    steps.push(read_step(&mut words)?);
                }
                let leave = if verb == "stage" { Leave::Explicit } else { Leave::Automatic };
                OperatorAction::Change(ChangeRequest::Change(Change { steps, leave }))
            }
            word => return Err(words.wrong(&format!("no operator knows how to {word:?}"))),
        };
        words.end()?;
        Ok(Self { at_us, deed })
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [node, life, job] = self.job;
        write!(f, "n{node} life {life} job {job} stalls {} us", self.by_us)
    }
}

impl FromStr for Stall {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let node = words.number("n")?;
        let life = words.number_after("life")?;
        let job = words.number_after("job")?;
        let by_us = words.number_after("stalls")?;
        words.expect("us")?;
        words.end()?;
        Ok(Self { job: [node, life, job], by_us })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_read_back<T: FromStr<Err = String> + fmt::Display>(line: &str) {
        assert_eq!(line.parse::<T>().map(|read| read.to_string()), Ok(line.to_owned()));
    }

    #[test]
    fn every_line_is_read_back_as_it_was_written() {
        is_read_back::<Operation>("0.012000 c0 send q1 m0.3");
        is_read_back::<Operation>("12.000001 c4 browse q1 3 stale n2");
        is_read_back::<Operation>("0.012000 c0 get q1 m0.3 here n1");
        is_read_back::<Operation>("0.012000 c0 list from n1");
        is_read_back::<TimedAdminAction>("1.200000 transfer");
        is_read_back::<TimedAdminAction>("1.200000 transfer n2");
        is_read_back::<TimedAdminAction>("1.200000 leave");
        is_read_back::<TimedAdminAction>("1.200000 cancel");
        is_read_back::<TimedAdminAction>(
            "1.200000 change join node4:7000 and promote n3 and demote n1",
        );
        is_read_back::<TimedAdminAction>("1.200000 stage add node4:7000 and remove n2");
        is_read_back::<Stall>("n1 life 2 job 17 stalls 12000 us");
    }
}

/// The steps of the simulator's traces that are not actions of `raft` as they stand.
module trace {
  import raft.* from "raft"
  export raft.*

  action stutter = all { nodes' = nodes, network' = network, history' = history }

  /// The simulator delivers only messages that were sent, and each sending is a step. So they need not be kept.
  action clearNetwork = all { nodes' = nodes, network' = Set(), history' = history }

  action checkInvariants = all { electionSafety, logMatching, leaderCompleteness, stateMachineSafety, linearizableReads, stutter }

  /// The implementation's node is in this state.
  action observe(n: NodeId, term: Term, vote: NodeId, isLeader: bool, end: Position, commit: Index): bool = {
    val node = nodes.get(n)
    all {
      node.term == term,
      node.vote == vote,
      (node.role == Leader) == isLeader,
      node.log.last() == end,
      node.commit == commit,
      stutter,
    }
  }

  /// The disk has synced this term and vote with a log up to `end`. `written` has the last entry of the write, if any.
  action flush(n: NodeId, term: Term, vote: NodeId, end: Index, written: List[Position]): bool = {
    val node = nodes.get(n)
    def isFlushed(state: Stable): bool = and {
      state.term == term and state.vote == vote and state.log.lastIndex() == end,
      written.foldl(true, (earlier, entry) => earlier and state.log.has(entry)),
    }
    val count = range(0, node.writes.length()).foldl(0, (found, i) => if (isFlushed(node.writes[i])) i + 1 else found)
    if (count > 0) sync(n, count) else all { isFlushed(node.disk), stutter }
  }

  action repairAfter(n: NodeId, kept: Index, entries: List[Entry]): bool =
    repair(n, nodes.get(n).log.upTo(kept).concat(entries))

  /// What recovery has found: a log of the committed entries up to `base`, and then `entries`.
  type Recovered = {
    term: Term, vote: NodeId, base: Position, entries: List[Entry], vouched: Position, uncertain: Position,
    reconfigured: Position, commit: Index,
  }

  def toStable(found: Recovered): Stable = {
    term: found.term, vote: found.vote, log: history.committed.upTo(found.base.index).concat(found.entries),
    vouched: found.vouched, uncertain: found.uncertain, reconfigured: found.reconfigured,
  }

  action recover(n: NodeId, found: Recovered): bool =
    all { history.committed.has(found.base), restart(n, toStable(found), found.commit) }

  /// After a fault that no node can detect, such as a lost file or an ignored fsync, any state is accepted.
  action recoverUnchecked(n: NodeId, found: Recovered): bool =
    update(n, started(toStable(found), found.commit, nodes.keys()))
}

/// What the network, the disks and the scheduler may do to the nodes of `raft`.
module environment {
  import raft.* from "raft"
  export raft.*

  pure def raisesTerm(m: Message, term: Term): bool =
    m.term > term and match m.body { | PreVoteRequest(_) => false | PreVote => false | _ => true }

  /// What the receiver of a message may do with it, after it has adopted the term.
  action receive(m: Message): bool = match m.body {
    | PreVoteRequest(end) => any { noteReport(m.dst, m.src, m.term, end), grantPreVote(m.dst, m.src, m.term, end) }
    | PreVote => countPreVote(m.dst, m.src, m.term)
    | VoteRequest(end) => grantVote(m.dst, m.src, m.term, end)
    | Vote => countVote(m.dst, m.src, m.term)
    | AppendEntries(a) => acceptEntries(m.dst, m.term, a)
    | InstallSnapshot(s) => any { skipSnapshot(m.dst, m.term, s), installSnapshot(m.dst, m.term, s) }
    | Acknowledgement(ack) => countAck(m.dst, m.src, m.term, ack)
    | TimeoutNow => takeOver(m.dst, m.term)
    | ReadIndex(_) => keepMessages(network)
  }

  /// Loses all other messages.
  action keepMessages(kept: Set[Message]): bool = all { nodes' = nodes, network' = kept, history' = history }

  /// Any number of pending writes survive.
  action crash(n: NodeId): bool = {
    val states = [nodes.get(n).disk].concat(nodes.get(n).writes)
    nondet survivor = states.indices().oneOf()
    restart(n, states[survivor], 0)
  }

  /// The oldest pending write is torn.
  action tearWrite(n: NodeId): bool = {
    val node = nodes.get(n)
    all { node.writes != [], restart(n, { ...node.disk, uncertain: node.writes[0].possibleEnd() }, 0) }
  }

  /// The disk without the entries after `kept`. A change of voters is also marked outside the log.
  pure def cut(disk: Stable, kept: Index): Stable = {
    pure val lost = if (disk.lastChange().index > kept) disk.lastChange() else START
    { ...disk, log: disk.log.upTo(kept), reconfigured: later(lost, disk.reconfigured) }
  }

  /// Entries after `kept` are corrupt, and a later write shows that they were durable.
  action corrupt(n: NodeId, kept: Index): bool = {
    val disk = nodes.get(n).disk
    all {
      kept < disk.log.lastIndex(),
      restart(n, { ...disk.cut(kept), vouched: later(disk.log.last(), disk.vouched) }, 0),
    }
  }

  /// The same in the last write, which then looks torn. Another voter has an intact copy.
  action corruptLastWrite(n: NodeId, kept: Index): bool = {
    val disk = nodes.get(n).disk
    all {
      kept < disk.log.lastIndex(),
      disk.log.voters().exists(other => other != n and nodes.get(other).hasDurably(disk.log.last())),
      restart(n, { ...disk.cut(kept), uncertain: later(disk.log.last(), disk.uncertain) }, 0),
    }
  }

  action init = initWith(1.to(4), 1.to(3))

  action step = {
    nondet n = nodes.keys().oneOf()
    nondet dst = nodes.keys().exclude(Set(n)).oneOf()
    val node = nodes.get(n)
    nondet a = node.log.indices().oneOf()
    nondet b = node.log.indices().oneOf()
    nondet round = Set(node.round, node.round + 1).oneOf()
    any {
      nondet m = network.oneOf()
      if (m.raisesTerm(nodes.get(m.dst).term)) adoptTerm(m.dst, m.term) else receive(m),
      nondet m = node.outbox.oneOf()
      transmit(m),
      nondet count = 1.to(node.writes.length()).oneOf()
      sync(n, count),
      nondet incoming = nodes.keys().powerset().oneOf()
      any { propose(n, incoming, Set()), propose(n, incoming, node.log.config().incoming) },
      any { requestPreVote(n, dst), winPreVote(n), requestVote(n, dst), becomeLeader(n), stepDown(n) },
      any { sendEntries(n, dst, a, b, round), sendSnapshot(n, dst, a, b, round), sendTimeoutNow(n, dst) },
      any { acknowledge(n, dst, { index: a, round: node.round }), advanceCommit(n, a) },
      any { receiveRead(n, a), answerRead(n, dst, a, b) },
      any { crash(n), tearWrite(n), corrupt(n, a), corruptLastWrite(n, a), leaveUncertainTerm(n) },
      any { repair(dst, node.log.upTo(a)), all { node.log.lastIndex() > 0, learnVoters(dst, node.log.last()) } },
    }
  }
}

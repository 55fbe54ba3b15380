/// Posthaste's Raft: the steps that a node may take, and the invariants that follow from them.
///
/// § is a section of the extended Raft paper, and "thesis" is Ongaro's dissertation. PAR is Alagappan et al.,
/// "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
///
/// There is no time here. A step may be taken whenever its guards hold, and any message may be ignored. Timeouts, flow
/// control and refusals only choose among these steps, so they are left out. So are read leases, which rely on clocks.
module raft {
  // ---- Logs

  type NodeId = int
  type Term = int
  type Index = int
  type Position = { term: Term, index: Index }

  /// The voters from the entry `since` on. `outgoing` is empty except during joint consensus (§6).
  type Config = { incoming: Set[NodeId], outgoing: Set[NodeId], since: Index }

  /// Index and term identify an entry, so it needs no command. It repeats the configuration that is in force.
  type Entry = { term: Term, config: Config }

  /// Entry 0 has the initial configuration. A snapshot stands for a prefix, so compaction changes nothing here.
  type Log = List[Entry]

  pure val NOBODY: NodeId = 0
  pure val START: Position = { term: 0, index: 0 }

  pure def min(a: int, b: int): int = if (a < b) a else b
  pure def max(a: int, b: int): int = if (a > b) a else b

  /// "At least as up to date" (§5.4.1).
  pure def reaches(a: Position, b: Position): bool = a.term > b.term or (a.term == b.term and a.index >= b.index)
  pure def later(a: Position, b: Position): Position = if (a.reaches(b)) a else b

  pure def lastIndex(log: Log): Index = log.length() - 1
  pure def at(log: Log, index: Index): Position = { term: log[index].term, index: index }
  pure def last(log: Log): Position = log.at(log.lastIndex())
  pure def has(log: Log, entry: Position): bool = entry.index < log.length() and log[entry.index].term == entry.term
  pure def upTo(log: Log, index: Index): Log = log.slice(0, index + 1)

  /// A configuration is in force as soon as it is in the log (§6).
  pure def config(log: Log): Config = log[log.lastIndex()].config
  pure def voters(log: Log): Set[NodeId] = log.config().incoming.union(log.config().outgoing)

  pure def isQuorum(ids: Set[NodeId], log: Log): bool = {
    pure def isMajority(group: Set[NodeId]): bool = 2 * group.intersect(ids).size() > group.size()
    isMajority(log.config().incoming) and (log.config().outgoing == Set() or isMajority(log.config().outgoing))
  }

  // ---- Messages

  type Append = { previous: Position, entries: List[Entry], commit: Index, round: int }

  /// The state after the entry `last`. Its receiver's log continues after the earlier entry `base`.
  type Snapshot = { base: Position, last: Position, round: int }

  /// The sender durably has the leader's log up to `index`, and has received the ReadIndex round `round`.
  type Ack = { index: Index, round: int }

  type Body =
    | PreVoteRequest(Position)
    | PreVote
    | VoteRequest(Position)
    | Vote
    | AppendEntries(Append)
    | InstallSnapshot(Snapshot)
    | Acknowledgement(Ack)
    | TimeoutNow
    | ReadIndex({ id: int, index: Index })

  /// The messages of a pre-vote carry the term that the candidate would enter, and all others their sender's.
  type Message = { src: NodeId, dst: NodeId, term: Term, body: Body }

  // ---- State

  /// What a node writes to its disk. If the log ends before entries that the node has acknowledged, `vouched` is where
  /// those ended. `uncertain` is the end of a write that recovery removed, and that may have been acknowledged.
  /// `reconfigured` is at or after the last change of voters among the lost entries.
  type Stable = { term: Term, vote: NodeId, log: Log, vouched: Position, uncertain: Position, reconfigured: Position }

  type Role = Follower | Candidate | Leader

  /// A read needs `round` to be confirmed, and an index of at least `index`. Only an invariant uses `committed`.
  type Read = { round: int, index: Index, committed: Index }

  type Node = {
    term: Term, vote: NodeId, log: Log, vouched: Position, uncertain: Position, reconfigured: Position,
    disk: Stable,
    writes: List[Stable],         // Not durable yet, oldest first.
    outbox: Set[Message],
    commit: Index,                // After a snapshot, this may be beyond the log.
    reports: NodeId -> Position,  // Where other logs end; see `isElectable`.
    learned: Set[NodeId],         // The voters in another log, while `reconfigured` is missing.
    // The rest is valid for one term.
    role: Role,
    preVotes: Set[NodeId],
    votes: Set[NodeId],
    matched: Index,               // The log equals the leader's up to here.
    round: int,                   // The highest round that it has sent as the leader, or received.
    acks: NodeId -> Ack,
    reads: int -> Read,
  }

  /// What has happened, for the invariants. `committed` also stands for the contents of snapshots, and `logs`, the log of
  /// each term's leader, for the intact copies of its entries.
  type History = {
    leaders: Set[(Term, NodeId)], logs: Term -> Log, committed: Log, commits: Term -> Position, hasStaleRead: bool,
  }

  var nodes: NodeId -> Node
  /// A message stays here, so it may arrive late, repeatedly or never.
  var network: Set[Message]
  var history: History

  pure def stable(node: Node): Stable = {
    term: node.term, vote: node.vote, log: node.log, vouched: node.vouched, uncertain: node.uncertain,
    reconfigured: node.reconfigured,
  }

  pure def started(disk: Stable, commit: Index, ids: Set[NodeId]): Node = {
    term: disk.term, vote: disk.vote, log: disk.log, vouched: disk.vouched, uncertain: disk.uncertain,
    reconfigured: disk.reconfigured, disk: disk, writes: [], outbox: Set(), commit: commit, reports: Map(), learned: Set(),
    role: Follower, preVotes: Set(), votes: Set(), matched: min(commit, disk.log.lastIndex()), round: 0,
    acks: ids.mapBy(_ => { index: 0, round: 0 }), reads: Map(),
  }

  action initWith(ids: Set[NodeId], founders: Set[NodeId]): bool = {
    pure val log = [{ term: 0, config: { incoming: founders, outgoing: Set(), since: 0 } }]
    pure val disk = { term: 0, vote: NOBODY, log: log, vouched: START, uncertain: START, reconfigured: START }
    all {
      nodes' = ids.mapBy(_ => started(disk, 0, ids)),
      network' = Set(),
      history' = { leaders: Set(), logs: Map(), committed: log, commits: Map(), hasStaleRead: false },
    }
  }

  action record(n: NodeId, node: Node, past: History): bool =
    all { nodes' = nodes.set(n, node), network' = network, history' = past }

  action update(n: NodeId, node: Node): bool = record(n, node, history)

  // ---- Asynchronous persistence (thesis §10.2.1)
  //
  // A node never waits for its disk. It starts a write and continues, and its messages wait in the outbox instead.

  pure def persist(node: Node): Node = { ...node, writes: node.writes.append(node.stable()) }

  pure def post(node: Node, m: Message): Node = { ...node, outbox: node.outbox.union(Set(m)) }

  /// Whether the entry is in each log that a crash can leave.
  pure def hasDurably(node: Node, entry: Position): bool =
    node.writes.foldl(node.disk.log.has(entry), (earlier, write) => earlier and write.log.has(entry))

  pure def hasDurableVote(node: Node, term: Term, vote: NodeId): bool =
    node.disk.term > term or (node.disk.term == term and node.disk.vote == vote)

  /// The oldest `count` writes become durable.
  action sync(n: NodeId, count: int): bool = {
    val node = nodes.get(n)
    all {
      count > 0 and count <= node.writes.length(),
      update(n, { ...node, disk: node.writes[count - 1], writes: node.writes.slice(count, node.writes.length()) }),
    }
  }

  action transmit(m: Message): bool = {
    val node = nodes.get(m.src)
    all {
      node.outbox.contains(m),
      match m.body {
        | PreVoteRequest(_) => node.disk.term >= m.term - 1  // `noteReport` relies on this.
        | VoteRequest(_) => node.hasDurableVote(m.term, m.src)
        | Vote => node.hasDurableVote(m.term, m.dst)
        | Acknowledgement(_) => node.disk.term >= m.term
        | _ => true
      },
      nodes' = nodes.set(m.src, { ...node, outbox: node.outbox.exclude(Set(m)) }),
      network' = network.union(Set(m)),
      history' = history,
    }
  }

  // ---- Elections (§5.2, §5.4.1) with pre-vote (thesis §9.6)

  /// How far a log has to reach to contain all that this node has certainly acknowledged.
  pure def vouchedEnd(node: Node): Position = later(node.log.last(), node.vouched)

  /// Empty if a change of voters is lost, and no other log has made up for that. A snapshot names the voters too.
  pure def knownVoters(node: Node): Set[NodeId] =
    if (node.reconfigured != START and node.learned != Set()) node.learned
    else if (node.reconfigured.index <= node.commit) node.log.voters()
    else Set()

  /// Whether node `n` may help to elect a log that ends at `end`, its own included.
  ///
  /// A node that has lost entries votes as if it still had them (PAR §3.4). For an uncertain write that would block all
  /// elections if it is torn on a majority. So once all other voters have reported, their best log is enough.
  pure def isElectable(n: NodeId, node: Node, end: Position): bool = and {
    end.reaches(node.vouchedEnd()),
    end.reaches(node.uncertain) or and {
      node.knownVoters() != Set(),
      node.knownVoters().exclude(Set(n)).forall(voter =>
        node.reports.keys().contains(voter) and end.reaches(node.reports.get(voter))
      ),
    },
  }

  pure def inTerm(node: Node, term: Term): Node = {
    ...node, term: term, vote: NOBODY, role: Follower, preVotes: Set(), votes: Set(),
    matched: min(node.commit, node.log.lastIndex()),  // Every later leader has the committed entries.
    round: 0, acks: node.acks.keys().mapBy(_ => { index: 0, round: 0 }), reads: Map(),
  }

  /// Any message may have this effect, except those of a pre-vote (§5.1).
  action adoptTerm(n: NodeId, term: Term): bool =
    all { term > nodes.get(n).term, update(n, nodes.get(n).inTerm(term).persist()) }

  /// Even a node that cannot win may ask, because the request reports where its log ends.
  action requestPreVote(n: NodeId, dst: NodeId): bool = {
    val node = nodes.get(n)
    update(n, node.post({ src: n, dst: dst, term: node.term + 1, body: PreVoteRequest(node.vouchedEnd()) }))
  }

  action grantPreVote(n: NodeId, src: NodeId, term: Term, end: Position): bool = {
    val node = nodes.get(n)
    all {
      term > node.term,
      isElectable(n, node, end),
      // For liveness: however slow the disks are, a term ends only after a quorum has sent its votes.
      node.hasDurableVote(node.term, node.vote),
      update(n, node.post({ src: n, dst: src, term: term, body: PreVote })),
    }
  }

  action countPreVote(n: NodeId, src: NodeId, term: Term): bool = {
    val node = nodes.get(n)
    all { term == node.term + 1, update(n, { ...node, preVotes: node.preVotes.union(Set(src)) }) }
  }

  /// A candidate remains one during its next pre-vote, so late votes still elect it.
  action becomeCandidate(n: NodeId): bool = {
    val node = nodes.get(n)
    all {
      isElectable(n, node, node.log.last()),
      update(n, { ...node.inTerm(node.term + 1), vote: n, role: Candidate }.persist()),
    }
  }

  action winPreVote(n: NodeId): bool =
    all { nodes.get(n).preVotes.union(Set(n)).isQuorum(nodes.get(n).log), becomeCandidate(n) }

  /// The receiver of `TimeoutNow` skips the pre-vote (thesis §3.10).
  action takeOver(n: NodeId, term: Term): bool = all { term == nodes.get(n).term, becomeCandidate(n) }

  action requestVote(n: NodeId, dst: NodeId): bool = {
    val node = nodes.get(n)
    all {
      node.role == Candidate,
      update(n, node.post({ src: n, dst: dst, term: node.term, body: VoteRequest(node.log.last()) })),
    }
  }

  action grantVote(n: NodeId, src: NodeId, term: Term, end: Position): bool = {
    val node = nodes.get(n)
    all {
      term == node.term,
      node.vote == NOBODY or node.vote == src,
      isElectable(n, node, end),
      update(n, { ...node, vote: src }.persist().post({ src: n, dst: src, term: term, body: Vote })),
    }
  }

  action countVote(n: NodeId, src: NodeId, term: Term): bool = {
    val node = nodes.get(n)
    all { term == node.term, update(n, { ...node, votes: node.votes.union(Set(src)) }) }
  }

  action becomeLeader(n: NodeId): bool = {
    val node = nodes.get(n)
    all {
      node.role == Candidate,
      node.hasDurableVote(node.term, n),
      node.votes.union(Set(n)).isQuorum(node.log),
      record(n, { ...node, role: Leader }, { ...history, leaders: history.leaders.union(Set((node.term, n))) }),
    }
  }

  action stepDown(n: NodeId): bool = update(n, { ...nodes.get(n), role: Follower })

  // ---- Leaders (§5.3, §5.4.2, §6, §7)

  /// A leader's message. A new `round` begins whenever it likes.
  action lead(n: NodeId, dst: NodeId, body: Body, round: int): bool = {
    val node = nodes.get(n)
    all {
      node.role == Leader,
      round >= node.round,
      update(n, { ...node, round: round }.post({ src: n, dst: dst, term: node.term, body: body })),
    }
  }

  /// A log makes up for lost entries as soon as it reaches their end.
  pure def withLog(node: Node, log: Log): Node = {
    pure def unlessReached(end: Position): Position = if (log.last().reaches(end)) START else end
    {
      ...node, log: log, vouched: unlessReached(node.vouched), uncertain: unlessReached(node.uncertain),
      reconfigured: unlessReached(node.reconfigured),
    }.persist()
  }

  pure def mayChangeVoters(node: Node, incoming: Set[NodeId], outgoing: Set[NodeId]): bool = {
    pure val old = node.log.config()
    and {
      incoming != Set(),
      // An earlier leader's change may be unknown until then (the erratum to thesis §4.1).
      node.log[node.commit].term == node.term,
      if (old.since > node.commit)
        // A leader may withdraw its own joint entry, because nobody can have left the joint phase yet.
        node.log[old.since].term == node.term and incoming == old.outgoing and outgoing == Set()
      else if (old.outgoing == Set())
        outgoing == old.incoming
      else
        // Leave the joint phase, or reverse its direction.
        (incoming == old.incoming and outgoing == Set()) or (incoming == old.outgoing and outgoing == old.incoming),
    }
  }

  /// Appends an entry with these voters.
  action propose(n: NodeId, incoming: Set[NodeId], outgoing: Set[NodeId]): bool = {
    val node = nodes.get(n)
    val old = node.log.config()
    val isChange = incoming != old.incoming or outgoing != old.outgoing
    val new = if (isChange) { incoming: incoming, outgoing: outgoing, since: node.log.length() } else old
    val log = node.log.append({ term: node.term, config: new })
    all {
      node.role == Leader,
      isChange implies node.mayChangeVoters(incoming, outgoing),
      record(n, node.withLog(log), { ...history, logs: history.logs.put(node.term, log) }),
    }
  }

  /// The entries need not be durable on the leader.
  action sendEntries(n: NodeId, dst: NodeId, previous: Index, count: int, round: int): bool = {
    val log = nodes.get(n).log
    val entries = log.slice(previous + 1, previous + 1 + count)
    val request = { previous: log.at(previous), entries: entries, commit: nodes.get(n).commit, round: round }
    all {
      previous + count <= log.lastIndex(),
      lead(n, dst, AppendEntries(request), round),
    }
  }

  action sendSnapshot(n: NodeId, dst: NodeId, base: Index, end: Index, round: int): bool = {
    val log = nodes.get(n).log
    all {
      base <= end and end <= nodes.get(n).commit,
      lead(n, dst, InstallSnapshot({ base: log.at(base), last: log.at(end), round: round }), round),
    }
  }

  action sendTimeoutNow(n: NodeId, dst: NodeId): bool = lead(n, dst, TimeoutNow, nodes.get(n).round)

  /// An acknowledgement counts for the whole term, even if its sender loses the entries; see `isElectable`.
  action countAck(n: NodeId, src: NodeId, term: Term, ack: Ack): bool = {
    val node = nodes.get(n)
    val acks = node.acks.setBy(src, old => { index: max(old.index, ack.index), round: max(old.round, ack.round) })
    all { node.role == Leader and term == node.term, update(n, { ...node, acks: acks }) }
  }

  action advanceCommit(n: NodeId, index: Index): bool = {
    val node = nodes.get(n)
    val committed = if (index > history.committed.lastIndex()) node.log.upTo(index) else history.committed
    all {
      node.role == Leader and node.commit < index and index <= node.log.lastIndex(),
      node.log[index].term == node.term,  // Figure 8.
      nodes.keys().filter(v => if (v == n) node.hasDurably(node.log.at(index)) else node.acks.get(v).index >= index)
        .isQuorum(node.log),
      record(n, { ...node, commit: index },
        { ...history, committed: committed, commits: history.commits.put(node.term, node.log.at(index)) }),
    }
  }

  // ---- Followers (§5.3, §7)

  /// Becomes `changed`, upon a message from the leader of its term.
  action follow(n: NodeId, term: Term, round: int, changed: Node): bool = all {
    term == nodes.get(n).term and nodes.get(n).role != Leader,
    update(n, { ...changed, role: Follower, round: max(changed.round, round) }),
  }

  action hearLeader(n: NodeId, term: Term, round: int): bool = follow(n, term, round, nodes.get(n))

  action acceptEntries(n: NodeId, term: Term, a: Append): bool = {
    val node = nodes.get(n)
    val log = node.log.upTo(a.previous.index).concat(a.entries)
    val end = log.lastIndex()
    // Only a conflict truncates the log, so a delayed message does not.
    val changed = if (node.log.has(log.last())) node else node.withLog(log)
    all {
      node.log.has(a.previous),
      follow(n, term, a.round, { ...changed, matched: max(node.matched, end), commit: max(node.commit, min(a.commit, end)) }),
    }
  }

  /// A snapshot of entries that the log has only shows that they are committed.
  action skipSnapshot(n: NodeId, term: Term, s: Snapshot): bool =
    acceptEntries(n, term, { previous: s.last, entries: [], commit: s.last.index, round: s.round })

  /// The leader sends the entries after `base` again. Until they arrive, the node vouches for them.
  action installSnapshot(n: NodeId, term: Term, s: Snapshot): bool = {
    val node = nodes.get(n)
    val changed = { ...node, vouched: later(node.vouched, s.last), matched: s.base.index, commit: max(node.commit, s.last.index) }
    all {
      // Later entries that agree with the snapshot may have been acknowledged.
      node.log.has(s.last) implies node.log.lastIndex() == s.last.index,
      follow(n, term, s.round, changed.withLog(history.committed.upTo(s.base.index))),
    }
  }

  /// A rejection acknowledges index 0.
  action acknowledge(n: NodeId, dst: NodeId, ack: Ack): bool = {
    val node = nodes.get(n)
    all {
      ack.index <= node.matched,
      node.hasDurably(node.log.at(ack.index)),
      ack.round <= node.round,
      update(n, node.post({ src: n, dst: dst, term: node.term, body: Acknowledgement(ack) })),
    }
  }

  // ---- ReadIndex (thesis §6.4)

  action receiveRead(n: NodeId, id: int): bool = {
    val node = nodes.get(n)
    val read = { round: node.round + 1, index: node.commit, committed: history.committed.lastIndex() }
    all {
      node.role == Leader,
      // The answer to the first attempt also serves a retry.
      update(n, if (node.reads.keys().contains(id)) node else { ...node, reads: node.reads.put(id, read) }),
    }
  }

  /// The read may be served from any state that has applied the entry `index`.
  action answerRead(n: NodeId, dst: NodeId, id: int, index: Index): bool = {
    val node = nodes.get(n)
    val read = node.reads.get(id)
    all {
      node.role == Leader and node.reads.keys().contains(id),
      read.index <= index and index <= node.commit,
      node.log[index].term == node.term,  // Until then, an earlier leader may have committed more.
      nodes.keys().filter(v => v == n or node.acks.get(v).round >= read.round).isQuorum(node.log),
      record(n, node.post({ src: n, dst: dst, term: node.term, body: ReadIndex({ id: id, index: index }) }),
        { ...history, hasStaleRead: history.hasStaleRead or index < read.committed }),
    }
  }

  // ---- Crashes, torn writes and corruption (PAR §3.3)

  /// How far a log has to reach to contain all that may have been acknowledged in this state.
  pure def possibleEnd(state: Stable): Position = state.log.last().later(state.vouched).later(state.uncertain)

  pure def lastChange(state: Stable): Position = state.log.at(state.log.config().since)

  /// Recovery may lose any entries, but it keeps term and vote. It knows how far the lost entries reached, and whether
  /// they changed the voters.
  ///
  /// The invariants hold only for the faults in environment.qnt, which limit when a write may become `uncertain`.
  action restart(n: NodeId, found: Stable, commit: Index): bool = {
    val node = nodes.get(n)
    val states = [node.disk].concat(node.writes)
    val known = min(commit, found.log.lastIndex())
    all {
      found.term > node.disk.term or (found.term == node.disk.term and node.disk.vote.in(Set(NOBODY, found.vote))),
      states.select(state => found.possibleEnd().reaches(state.possibleEnd())) != [],
      states.select(state =>
        state.lastChange().index <= commit or later(found.log.last(), found.reconfigured).reaches(state.lastChange())
      ) != [],
      // Its entries come from its own log or from a snapshot. Older ones reappear if the write that replaced them is lost.
      or {
        states.select(state => state.log.has(found.log.last())) != [],
        history.committed.has(found.log.last()),
        found.possibleEnd() != found.log.last() and history.logs.get(found.log.last().term).has(found.log.last()),
      },
      found.log.last().term <= found.term,
      commit <= history.committed.lastIndex() and history.committed.has(found.log.at(known)),
      update(n, started(found, commit, nodes.keys())),
    }
  }

  /// Without a leader, a node continues its log with entries from any disks (PAR §3.4). It acknowledges none of them.
  action repair(n: NodeId, log: Log): bool = {
    val node = nodes.get(n)
    def isPrefixIn(term: Term): bool = and {
      history.logs.keys().contains(term),
      history.logs.get(term).has(log.last()),
      history.logs.get(term).upTo(log.lastIndex()) == log,
    }
    all {
      node.role != Leader and log.last().term <= node.term,
      not(node.log.has(log.last())),
      isPrefixIn(log.last().term),
      // It replaces entries only as the leader of its term would, or a former one whose term is later than theirs.
      or {
        log.has(node.log.last()),
        isPrefixIn(node.term),
        and {
          log.has(node.log.at(node.matched)),
          history.logs.keys().exists(term => node.log.last().term < term and term < node.term and isPrefixIn(term)),
        },
      },
      update(n, { ...node, role: Follower }.withLog(log)),
    }
  }

  /// Another node, whose log ends at `end`, names its voters.
  action learnVoters(n: NodeId, end: Position): bool = all {
    end.reaches(nodes.get(n).reconfigured),
    update(n, { ...nodes.get(n), learned: history.logs.get(end.term).upTo(end.index).voters() }),
  }

  /// A report counts only from a term after that of the uncertain write. Before, its sender could still receive it.
  action noteReport(n: NodeId, src: NodeId, term: Term, end: Position): bool = {
    val node = nodes.get(n)
    all {
      node.uncertain != START and term - 1 > node.uncertain.term,
      update(n, { ...node, reports: node.reports.put(src, end) }),
    }
  }

  /// So a node with an uncertain write starts that later term, without an election.
  action leaveUncertainTerm(n: NodeId): bool =
    all { nodes.get(n).uncertain != START, adoptTerm(n, nodes.get(n).uncertain.term + 1) }

  /// A leader shows that this node has acknowledged an entry that it lacks. It may have lost its vote as well.
  action vouchFor(n: NodeId, entry: Position): bool = {
    val node = nodes.get(n)
    val vote = if (node.vote == NOBODY) n else node.vote
    update(n, { ...node, vouched: later(node.vouched, entry), vote: vote }.persist())
  }

  // ---- Invariants (Figure 3)

  val electionSafety = history.leaders.forall(a => history.leaders.forall(b => a._1 == b._1 implies a == b))

  val logMatching = tuples(nodes.keys(), nodes.keys()).forall(((m, n)) => {
    val a = nodes.get(m).log
    val b = nodes.get(n).log
    1.to(a.lastIndex()).forall(index => b.has(a.at(index)) implies b.has(a.at(index - 1)))
  })

  val leaderCompleteness = nodes.keys().forall(n => {
    val node = nodes.get(n)
    node.role == Leader implies
      history.commits.keys().forall(term => term <= node.term implies node.log.has(history.commits.get(term)))
  })

  val stateMachineSafety = nodes.keys().forall(n => {
    val node = nodes.get(n)
    history.committed.has(node.log.at(min(node.commit, node.log.lastIndex())))
  })

  val linearizableReads = not(history.hasStaleRead)

  val safety = electionSafety and logMatching and leaderCompleteness and stateMachineSafety and linearizableReads
}

/// Executions that show why a rule exists, for `quint test`. Each ends with the step that the rule forbids or allows.
module scenarios {
  import environment.* from "environment"

  pure val THREE = 1.to(3)

  action syncAll(n: NodeId): bool =
    if (nodes.get(n).writes == []) keepMessages(network) else sync(n, nodes.get(n).writes.length())

  /// Puts the one message in the outbox of `src` on an empty network, and lets its receiver adopt the term.
  run send(src: NodeId): bool =
    syncAll(src).then(keepMessages(Set())).then(transmit(nodes.get(src).outbox.getOnlyElement())).then({
      val m = network.getOnlyElement()
      if (m.raisesTerm(nodes.get(m.dst).term)) adoptTerm(m.dst, m.term) else keepMessages(network)
    })

  run pass(src: NodeId): bool = send(src).then(receive(network.getOnlyElement()))

  run report(src: NodeId, dst: NodeId): bool = requestPreVote(src, dst).then(send(src)).then({
    val m = network.getOnlyElement()
    noteReport(dst, src, m.term, nodes.get(src).vouchedEnd())
  })

  run elect(n: NodeId, electors: List[NodeId]): bool =
    becomeCandidate(n)
      .then(electors.length().reps(i => requestVote(n, electors[i]).then(pass(n)).then(pass(electors[i]))))
      .then(becomeLeader(n))

  action write(n: NodeId): bool = propose(n, nodes.get(n).log.config().incoming, nodes.get(n).log.config().outgoing)

  /// The follower gets the leader's log up to `end`, and acknowledges it.
  run replicate(leader: NodeId, follower: NodeId, end: Index): bool =
    sendEntries(leader, follower, 0, end, nodes.get(leader).round).then(pass(leader)).then(syncAll(follower))
      .then(acknowledge(follower, leader, { index: end, round: nodes.get(follower).round })).then(pass(follower))

  run commitOn(leader: NodeId, followers: List[NodeId]): bool =
    followers.length().reps(i => replicate(leader, followers[i], nodes.get(leader).log.lastIndex()))
      .then(advanceCommit(leader, nodes.get(leader).log.lastIndex()))

  /// Node 1 leads, and has committed entry 1 on itself and on node 2.
  run oneCommit = initWith(THREE, THREE).then(elect(1, [2])).then(write(1)).then(commitOn(1, [2]))

  /// The node's log ends at `kept`, and what followed was in a last write that is torn or corrupt.
  action loseLastWrite(n: NodeId, kept: Index): bool = {
    val node = nodes.get(n)
    restart(n, { ...node.disk.cut(kept), uncertain: node.log.last() }, 0)
  }

  run aVoteWaitsForTheDiskTest =
    initWith(THREE, THREE).then(becomeCandidate(1)).then(requestVote(1, 2)).then(pass(1))
      .then(transmit(nodes.get(2).outbox.getOnlyElement()).fail())

  /// Figure 8: node 3 could still be elected, and replace entry 1.
  run anEntryOfAnEarlierTermIsNotCommittedByCountingTest =
    initWith(THREE, THREE).then(elect(1, [2])).then(write(1)).then(syncAll(1))
      .then(adoptTerm(3, 1)).then(elect(3, [2])).then(write(3))
      .then(adoptTerm(1, 2)).then(elect(1, [2])).then(replicate(1, 2, 1))
      .then(advanceCommit(1, 1).fail())

  run aJointEntryNeedsBothMajoritiesTest =
    initWith(1.to(5), THREE).then(elect(1, [2])).then(write(1)).then(commitOn(1, [2]))
      .then(propose(1, Set(1, 4, 5), THREE)).then(replicate(1, 4, 2)).then(replicate(1, 5, 2))
      .then(advanceCommit(1, 2).fail())

  run aDeposedLeaderAnswersNoReadTest =
    oneCommit.then(elect(2, [3])).then(write(2)).then(commitOn(2, [3]))
      .then(receiveRead(1, 7)).then(answerRead(1, 3, 7, 1).fail())

  run aReadIsAnsweredAfterANewRoundTest =
    oneCommit.then(receiveRead(1, 7)).then(sendEntries(1, 2, 1, 0, 1)).then(pass(1))
      .then(acknowledge(2, 1, { index: 1, round: 1 })).then(pass(2)).then(answerRead(1, 3, 7, 1)).expect(safety)

  run recoveryMayNotForgetThatItHadAnEntryTest =
    oneCommit.then(restart(2, { ...nodes.get(2).disk, log: nodes.get(2).log.upTo(0) }, 0).fail())

  run aNodeWithCorruptEntriesVotesAsIfItHadThemTest =
    oneCommit.then(corrupt(2, 0)).then(adoptTerm(3, 1)).then(becomeCandidate(3)).then(requestVote(3, 2)).then(send(3))
      .then(receive(network.getOnlyElement()).fail())

  run anUncertainWriteWaitsForEveryVoterTest =
    oneCommit.then(loseLastWrite(2, 0)).then(leaveUncertainTerm(2)).then(adoptTerm(3, 2)).then(report(3, 2))
      .then(becomeCandidate(2).fail())

  run aWriteThatIsTornEverywhereBlocksNoElectionTest =
    initWith(THREE, THREE).then(elect(1, [2, 3])).then(write(1))
      .then(2.reps(i => sendEntries(1, i + 2, 0, 1, 0).then(pass(1)).then(tearWrite(i + 2))))
      .then(loseLastWrite(1, 0)).then(3.reps(i => leaveUncertainTerm(i + 1)))
      .then(report(2, 1)).then(report(3, 1)).then(report(1, 2)).then(report(3, 2))
      .then(elect(1, [2])).expect(safety)

  run aLogThatIsRepairedWithoutALeaderCanBeElectedTest =
    oneCommit.then(corrupt(2, 0)).then(repair(2, nodes.get(1).log)).then(elect(2, [3])).expect(safety)

  /// Node 2 would give up the committed entry 2 for that of an earlier leader.
  run aRepairFromAnEarlierTermReplacesNothingTest =
    oneCommit.then(write(1)).then(elect(2, [3])).then(write(2)).then(commitOn(2, [3]))
      .then(repair(2, nodes.get(1).log).fail())

  /// Node 1 gives up its uncommitted entry 2 for that of a later leader, although that leader's term is over.
  run aRepairFromAFormerLeaderReplacesEntriesOfEarlierTermsTest =
    oneCommit.then(write(1)).then(elect(2, [3])).then(write(2)).then(commitOn(2, [3])).then(adoptTerm(1, 3))
      .then(repair(1, nodes.get(2).log)).then(elect(1, [3])).expect(safety)

  /// Node 3 has heard the voters that its log names, but its lost write had made nodes 4 and 5 voters.
  run anUncertainWriteIsKeptWhileAChangeOfVotersIsMissingTest =
    initWith(1.to(5), THREE).then(elect(1, [2, 3])).then(write(1)).then(commitOn(1, [2, 3]))
      .then(propose(1, 1.to(5), THREE)).then(commitOn(1, [2, 4]))
      .then(propose(1, 1.to(5), Set())).then(commitOn(1, [2, 4, 5]))
      .then(elect(4, [5, 3])).then(write(4)).then(commitOn(4, [5, 3]))
      .then(loseLastWrite(3, 1)).then(leaveUncertainTerm(3))
      .then(adoptTerm(1, 3)).then(adoptTerm(2, 3)).then(report(1, 3)).then(report(2, 3))
      .then(becomeCandidate(1)).then(requestVote(1, 3)).then(send(1)).then(receive(network.getOnlyElement()).fail())
}

# Posthaste's alerts for Prometheus; see docs/guide/monitoring.md.
#
# Scrape each cluster as one job whose name begins with "posthaste", at least once a minute.
# critical: messages do not get through, or data is lost or wrong. warning: somebody should look today.
groups:
  - name: posthaste-cluster
    rules:
      - alert: PosthasteNoLeader
        expr: count by (job) (up{job=~"posthaste.*"}) unless on (job) posthaste_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader, so nothing is stored or delivered."
          description: >-
            No node that Prometheus reaches knows a leader. Start the nodes that are down, or mend the network between
            them, until a majority is together; `posthaste doctor` says which are missing. If a majority of the disks
            is gone, see docs/guide/failures.md#permanent-loss-of-quorum.

      - alert: PosthasteFrequentElections
        expr: max by (job) (posthaste_term) - max by (job) (posthaste_term offset 15m) > 7
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} had {{ $value }} elections in 15 minutes, and calls wait during each."
          description: >-
            Leaders crash, pause or lose their connections. Look in the nodes' logs for restarts, and check their
            machines for starved CPUs and lost packets. If the pauses cannot be helped, raise election_timeout; see
            docs/guide/regions.md#the-election-timeout.

      - alert: PosthasteSlowCommits
        expr: histogram_quantile(0.5, sum by (job, le) (rate(posthaste_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Half of the commits of {{ $labels.job }} take more than {{ $value | humanizeDuration }}."
          description: >-
            Every send, receive and acknowledgement waits for a commit. If posthaste_fsync_duration_seconds is high on
            most nodes, give them faster disks. Otherwise check the network between the nodes; see
            docs/guide/regions.md#latency.

      - alert: PosthasteTargetsAbsent
        expr: group by (job) (last_over_time(up{job=~"posthaste.*"}[1d])) unless on (job) up
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no target left for {{ $labels.job }}."
          description: >-
            All nodes have left service discovery, so no other alert can fire. Start them, or correct the discovery.
            If the cluster was retired, this alert ends after a day.

      - alert: PosthasteDefinitionsNotApplied
        expr: max by (job) (posthaste_has_unapplied_definitions and on (job, instance) posthaste_is_leader == 1) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} could not apply all of its definitions file."
          description: >-
            `posthaste doctor` names the line and the reason; see docs/guide/definitions.md#when-a-node-starts.

      - alert: PosthasteQueuesUnmonitored
        expr: max by (job) (posthaste_queues > 1000 or posthaste_topics > 1000)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has more than 1,000 queues or topics, and only those have alerts."
          description: >-
            Delete those that are unused, or watch posthaste_undelivered_total, which counts the losses of all; see
            docs/guide/delivery.md#every-drop-is-reported.

      - alert: PosthasteIdleQueueDeleted
        expr: |
          max by (job) (
            increase(posthaste_undelivered_total{cause="idle_queue"}[15m]) > 0
            and on (job, instance) posthaste_is_leader == 1
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has deleted a queue with its messages, because no consumer used it."
          description: >-
            `posthaste doctor` names the queue. If it is needed, create it with a longer --abandon-after and subscribe
            it again; see docs/guide/topics.md#slow-or-missing-subscribers.

      - alert: PosthasteOutOfDiskSpace
        expr: max by (job) (posthaste_is_refusing_sends) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} refuses sends, because its disks are full."
          description: >-
            `posthaste doctor` names the nodes. Receive or purge messages, free space on their file systems, or raise
            data_bytes_max; see docs/guide/failures.md#when-a-disk-is-full.

      - alert: PosthasteClusterFull
        # Not posthaste_is_full, which flickers: whatever is freed makes room until the next send.
        expr: max by (job) (posthaste_pool_used{pool="state_bytes"} / posthaste_pool_max) > 0.98
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} holds all that its memory allows, so sends are refused."
          description: >-
            `posthaste doctor` names the largest queue. Receive or purge messages, give the nodes more memory, or raise
            state_bytes_max; see docs/guide/memory.md#when-the-cluster-is-full.

      - alert: PosthastePoolAlmostFull
        expr: max by (job, pool) (posthaste_pool_used / posthaste_pool_max) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The pool {{ $labels.pool }} of {{ $labels.job }} is {{ $value | humanizePercentage }} full."
          description: >-
            When it is full, what needs a place in it is refused, or the idlest session ends. `posthaste doctor` says
            how to make room in this pool; see docs/guide/memory.md#resource-pools.

      - alert: PosthasteMessagesLost
        expr: max by (job) (posthaste_lost_entries) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has lost messages: their log entries are corrupt on every node."
          description: >-
            The nodes' logs name the entries. Check the disks, and have the messages sent again or take them from a
            backup; see docs/guide/backup.md.

      - alert: PosthasteStatesDiffer
        expr: max by (job) (posthaste_diverged_members + posthaste_is_state_disputed) > 0
        labels:
          severity: critical
        annotations:
          summary: "The nodes of {{ $labels.job }} have different states, and one may have given wrong answers."
          description: >-
            `posthaste doctor` names the node. Test its machine's memory, remove it with `posthaste members remove`, and
            let it join with an empty directory. Keep the old one until the cluster is verified; see
            docs/guide/failures.md#state-divergence.

      - alert: PosthasteLossProven
        expr: max by (job) (posthaste_proven_losses) > 0
        labels:
          severity: critical
        annotations:
          summary: "A node of {{ $labels.job }} has acknowledged data that the cluster lacks."
          description: >-
            `posthaste doctor` names the directory that has it. Keep that, recover its messages, and then run
            `posthaste doctor --dismiss-losses`; see docs/guide/disasters.md#a-proven-loss.

      - alert: PosthasteTimeLeapt
        expr: max by (job) (posthaste_is_holding_back_drops) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock has jumped in {{ $labels.job }}, so message expiry is suspended until you resume it."
          description: >-
            Check with `posthaste time` that the time is right. Then run `posthaste time release` to drop what is too
            old, or `posthaste time keep` to deliver it; see docs/guide/time.md#clock-jumps.

  - name: posthaste-nodes
    rules:
      - alert: PosthasteNodeDown
        expr: up{job=~"posthaste.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer, so {{ $labels.job }} may not survive a further failure."
          description: >-
            Start the node; if it refuses, its log says why. If it runs, the page of Prometheus's targets says why the
            scrape fails. To replace a node, see docs/guide/operating.md#members.

      - alert: PosthasteNodeCutOff
        expr: posthaste_has_leader == 0 and on (job) posthaste_is_leader == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs, but does not hear the leader of {{ $labels.job }}."
          description: >-
            Check that the nodes reach each other at the addresses that `posthaste members` shows. If the node is no
            member any more, stop it; see docs/guide/operating.md#members.

      - alert: PosthasteNodeUnfit
        expr: posthaste_is_fit == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not keep up: its disk or clock stalls, or it lacks entries."
          description: >-
            If posthaste_missing_entries falls, the node is catching up and needs nothing. Otherwise read its log, check
            its disk, and replace the node if that hangs; see docs/guide/failures.md#catching-up.

      - alert: PosthasteSlowDisk
        expr: histogram_quantile(0.5, rate(posthaste_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Half of the fsyncs of {{ $labels.instance }} take more than {{ $value | humanizeDuration }}."
          description: >-
            Commits wait for this disk whenever a majority needs it. Find out what else uses it and whether it is
            throttled or failing, or move the node to a faster one; see docs/guide/sizing.md#disk.

      - alert: PosthasteDiskAlmostFull
        expr: posthaste_free_bytes < 4 * posthaste_reserve_bytes
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk space left."
          description: >-
            Sends are refused when most nodes are down to their reserve. Receive or purge messages, free space on the
            file system, or raise data_bytes_max; see docs/guide/failures.md#when-a-disk-is-full.

      - alert: PosthasteDiskDamagesData
        expr: posthaste_damaged_total > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data on its disk."
          description: >-
            The node fetches it again from the others. Check the disk, and replace it if in doubt. The alert ends when
            the node restarts and finds no damage; see docs/guide/failures.md#disk-corruption.

      - alert: PosthasteClockWrong
        expr: abs(posthaste_clock_offset_microseconds) / 1e6 > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off the cluster's time."
          description: >-
            It is outvoted, which works only while most clocks are right. `posthaste time` shows them all. Mend the
            machine's time service; see docs/guide/time.md#clock-skew-and-other-faults.

      - alert: PosthasteCertificateExpiring
        expr: posthaste_certificate_seconds_left < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: >-
            HTTPS clients will then refuse the node. Write a new certificate and key into the files of tls_certificate
            and tls_key; no restart is needed. See docs/guide/security.md#https.

  # Every node shows every queue, as far as it has got. These go by the leader, so that a node that lags raises none.
  - name: posthaste-queues
    rules:
      - alert: PosthasteWorkersStopped
        expr: |
          max by (job, queue) (
            posthaste_queue_available_messages > 0
            and posthaste_queue_delivered_total > 0
            and increase(posthaste_queue_delivered_total[3m]) == 0
            and posthaste_queue_leased_messages == 0
            and posthaste_queue_blocked_groups == 0
            and posthaste_queue_is_paused == 0
            and posthaste_queue_takes_dead_letters == 0
            and on (job, instance) posthaste_is_leader == 1
          )
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The workers of {{ $labels.queue }} have stopped: {{ $value }} messages wait, and nobody takes one."
          description: >-
            Start the programs that receive from this queue of {{ $labels.job }}. If they run, look in their logs for
            a wrong address or a refused pass.

      - alert: PosthasteOldMessages
        expr: |
          max by (job, queue) (
            posthaste_queue_oldest_message_age_seconds > 3600
            and posthaste_queue_is_paused == 0
            and posthaste_queue_takes_dead_letters == 0
            and on (job, instance) posthaste_is_leader == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A message has waited in {{ $labels.queue }} for {{ $value | humanizeDuration }}."
          description: >-
            This queue of {{ $labels.job }} has too few workers or none, or a group is stuck behind its first message.
            `posthaste browse` shows what waits. Add workers, or delete the queue if nobody needs it.

      - alert: PosthasteLeasesExpiring
        expr: |
          max by (job, queue) (
            rate(posthaste_queue_expired_leases_total[5m]) / (rate(posthaste_queue_delivered_total[5m]) > 0) > 0.1
            and on (job, instance) posthaste_is_leader == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the leases of {{ $labels.queue }} run out, so work is repeated."
          description: >-
            The workers of this queue of {{ $labels.job }} crash, hang or need longer than their leases. Look in their
            logs. If the work just takes that long, let them extend their leases or ask for longer ones.

      - alert: PosthasteDeadLetters
        expr: |
          max by (job, queue) (
            increase(posthaste_queue_dead_lettered_total[15m]) > 0
            and on (job, instance) posthaste_is_leader == 1
          )
        labels:
          severity: warning
        annotations:
          summary: "Messages of {{ $labels.queue }} have failed for good, and went to its dead-letter queue."
          description: >-
            Read them with `posthaste browse` on that queue of {{ $labels.job }}, mend the cause, and send them back
            with `posthaste queue redrive`; see docs/guide/queues.md#dead-letters.

      - alert: PosthasteMessagesDropped
        expr: |
          max by (job, queue) (
            increase(posthaste_queue_dropped_total[15m]) > 0
            and on (job, instance) posthaste_is_leader == 1
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} drops messages that exceed its limits."
          description: >-
            `posthaste queue show` has the limits of this queue of {{ $labels.job }}. Add workers, raise the limits, or
            give it a dead-letter queue; see docs/guide/queues.md.

      - alert: PosthasteDroppedMessagesEvicted
        expr: |
          max by (job, queue) (posthaste_queue_evicted_messages and on (job, instance) posthaste_is_leader == 1)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} has lost {{ $value }} dropped messages for good."
          description: >-
            The dropped messages of {{ $labels.job }} exceeded their budget, which `posthaste dropped list` shows. Restore
            or discard them sooner, or add memory or disk; see docs/guide/dropped.md#retention-and-budget.

      - alert: PosthasteQueueLeftPaused
        expr: |
          max by (job, queue) (
            posthaste_queue_available_messages > 0
            and posthaste_queue_is_paused == 1
            and on (job, instance) posthaste_is_leader == 1
          )
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} has been paused for an hour or more, and {{ $value }} messages wait."
          description: >-
            If the pause of this queue of {{ $labels.job }} was forgotten, end it with `posthaste queue resume`.

      - alert: PosthasteQueueAlmostFull
        expr: |
          max by (job, queue) (
            posthaste_queue_state_bytes / posthaste_queue_share_bytes > 0.8
            and on (job, instance) posthaste_is_leader == 1
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} has used {{ $value | humanizePercentage }} of its memory quota, at which it refuses sends."
          description: >-
            Receive or purge messages of this queue of {{ $labels.job }}, or raise its share with
            `posthaste queue share`; see docs/guide/memory.md#memory-quota-of-a-queue.

      - alert: PosthasteTopicMissesCopies
        expr: |
          max by (job, topic) (
            increase(posthaste_topic_missed_total[15m]) > 0
            and on (job, instance) posthaste_is_leader == 1
          )
        labels:
          severity: warning
        annotations:
          summary: "A subscriber of {{ $labels.topic }} misses messages: its queue is gone, or its replay is too slow."
          description: >-
            `posthaste topic show` lists the subscriptions of this topic of {{ $labels.job }}. Create the queue again,
            or end its subscription; see docs/guide/topics.md#slow-or-missing-subscribers.

      - alert: PosthasteTopicUsesFallback
        expr: |
          max by (job, topic) (
            increase(posthaste_topic_fallback_total[15m]) > 0
            and on (job, instance) posthaste_is_leader == 1
          )
        labels:
          severity: warning
        annotations:
          summary: "Copies from {{ $labels.topic }} go to a fallback queue, because a subscriber is gone or full."
          description: >-
            `posthaste topic show` lists the subscriptions of this topic of {{ $labels.job }}. Create or drain the
            queue, and redrive the fallback queue there; see docs/guide/topics.md#slow-or-missing-subscribers.

# Prometheus alerting rules. Alerts with severity "page" need immediate attention; those with
# severity "ticket" can wait for working hours. The nodes of a cluster must share the job label and,
# in Kubernetes, the namespace label. The job can have any name, and can include other targets:
#
#   rule_files: [alerts.yaml]
#   scrape_configs:
#     - job_name: quern
#       static_configs: [{targets: ["n1.example:7412", "n2.example:7412", "n3.example:7412"]}]
#
# In Quern's repository, "make docs" writes the rules from internal/observe/problem/conditions.go.
groups:
  - name: quern
    rules:
      - alert: QuernNodeDown
        # A target counts as a node if its labels name Quern, or if it served Quern's metrics in the last day.
        expr: >-
          (up{job=~".*quern.*"} or up{app="quern"} or (up and last_over_time(quern_store_open[1d]))) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: >-
            In a cluster, the other nodes take over its keys after 5 s; a standalone node's keys are unavailable. Check
            its process and the end of its log, and restart it with the same data directory.

      - alert: QuernReplicaAway
        expr: >-
          max by (job, namespace) (quern_store_voters_away) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are down"
          description: >-
            The cluster stops serving if it loses a majority of its voters. Find the node with "quern cluster status" and
            restart it, with an empty data directory if its disk was lost.

      - alert: QuernStoreAway
        expr: >-
          quern_store_open == 0
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store"
          description: >-
            Calls fail with STORE_UNAVAILABLE. Bring back a majority of the nodes or PostgreSQL, or repair the disk named
            in the log. The node then recovers automatically, and no acknowledged write is lost.

      - alert: QuernStoreDamaged
        expr: >-
          quern_store_damaged > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has a damaged file in its data directory"
          description: >-
            "quern top" names the file. Check the disk. A replica is rebuilt from the others, so keep them running. For a
            single node, restore a backup, or save what is readable with "quern restore DATA --data NEW --skip-damaged".

      - alert: QuernDiskNearlyFull
        expr: >-
          quern_store_free_bytes < 2000000000
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} will reject writes after another {{ $value | humanize1024 }}B"
          description: >-
            Free up space on the disk that holds the data directory, or delete data and then run "quern store compact".
            When no space is left, writes fail with OVERLOADED unless they remove data; reads continue.

      - alert: QuernShardsWithoutNode
        expr: >-
          sum by (job, namespace) (quern_lease_shards) < max by (job, namespace) (quern_placement_shards)
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "only {{ $value }} shards of {{ $labels.job }} are being served"
          description: >-
            Calls for keys in the remaining shards wait or fail with MOVING. "quern cluster status" shows which shards
            have no owner, and why. Check Consul first.

      - alert: QuernCallsFail
        expr: >-
          sum by (job, instance, reason)
          (rate(quern_server_requests_total{reason=~"INTERNAL|OVERLOADED|OUTCOME_UNKNOWN|STORE_UNAVAILABLE"}[5m])) >
          1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanize }} calls per second with {{ $labels.reason }}"
          description: >-
            "quern help errors" explains each reason, and the log shows the cause.

      - alert: QuernOverloaded
        expr: >-
          quern_shard_shedding > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} sheds calls that wait too long for a processor"
          description: >-
            "quern top" names the kind. Reduce the load, make its handlers faster, or add processors or nodes.

      - alert: QuernConsulAway
        expr: >-
          sum by (job, instance) (rate(quern_authority_errors_total[1m])) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach Consul"
          description: >-
            Nodes keep serving, but a lost node's shards are not taken over. With the memory store, nodes stop serving.
            Bring Consul back, and check that it has a leader with "consul operator raft list-peers".

      - alert: QuernDefect
        expr: >-
          increase(quern_shard_handler_panics_total[1h]) + increase(quern_shard_restarts_total[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} recovered from a panic"
          description: >-
            A handler panicked. Its call failed and changed nothing. The log contains the stack trace. Fix the handler, or
            report a bug if it belongs to a built-in kind.

      - alert: QuernHandlerHangs
        expr: >-
          increase(quern_shard_handlers_abandoned_total[10m]) + quern_shard_handlers_hanging > 0
        labels: {severity: page}
        annotations:
          summary: "a handler does not return on {{ $labels.instance }}"
          description: >-
            "quern top" names the method and the keys, and the log contains the stack trace. Correct the program, or stop
            the method with "quern grain block". Only a restart of the node ends the runs that were abandoned.

      - alert: QuernCommitsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(quern_shard_commit_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "p99 commit latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >-
            The store is slow, or the machine is short of CPU. Every reply waits for its commit.

      - alert: QuernMethodFails
        expr: >-
          sum by (job, namespace, kind, method, source) (rate(quern_method_runs_total{outcome="failed"}[5m])) > 0.1 >
          0.05 * sum by (job, namespace, kind, method, source) (rate(quern_method_runs_total[5m]))
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.kind }}/{{ $labels.method }} ({{ $labels.source }}) fails {{ $value | humanize }} times per second"
          description: >-
            More than 5% of its runs fail. Callers get the handler's error, and the log has the errors of messages
            and tasks. If the handler means to decline a request, return a failure.Refusal.

      - alert: QuernHandlerSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, kind, method, source, le)
          (rate(quern_method_handler_seconds_bucket{slow="false"}[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "p99 time in the handler of {{ $labels.kind }}/{{ $labels.method }} ({{ $labels.source }}) is {{ $value | humanizeDuration }}"
          description: >-
            The other grains of a shard wait while a handler runs. Unless the machine is short of CPU, move long work to a
            slow handler or a task.

      - alert: QuernMemoryTight
        expr: >-
          rate(quern_shard_evicted_grains_total[5m]) > 1000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} evicts {{ $value | humanize }} grains per second from memory"
          description: >-
            Evicted grains are reloaded on their next call. Raise --memory-budget or --resident-limit, or give the node
            more memory.

      - alert: QuernClientMemoryFull
        expr: >-
          quern_server_memory_bytes > 0.7 * quern_server_memory_limit_bytes
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "streams, requests and unread replies have nearly used up the memory for clients of {{ $labels.instance }}"
          description: >-
            New streams and large reads are refused first, and then large requests. Give the node more memory, or spread
            the clients over more nodes. If quern_server_watches is low, stop the clients that stall in their uploads or
            read slowly.

      - alert: QuernMessagesKept
        expr: >-
          quern_shard_refused_grains + quern_shard_failing_grains > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has messages that were refused or keep failing"
          description: >-
            "quern grain list --stuck" lists the messages and their errors. Then run "quern grain retry" or "quern grain
            drop".

      - alert: QuernCallCrashes
        expr: >-
          quern_shard_crashing_calls > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses a call whose handler has crashed nodes"
          description: >-
            "quern top" names the kind, the method and the key. Fix the handler, and then run "quern grain retry KIND KEY
            calls".

      - alert: QuernCrashSuspect
        expr: >-
          quern_shard_crash_suspects > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} suspects a handler of ending processes"
          description: >-
            "quern top" names the kind, the method and the key. If the logs show that the handler ends the process, run
            "quern grain block KIND/METHOD" until you have fixed it.

      - alert: QuernCrashLoop
        expr: >-
          quern_shard_crash_loops > 0
        labels: {severity: page}
        annotations:
          summary: "shards of {{ $labels.instance }} have lost their owners at least four times within an hour"
          description: >-
            "quern top" names the suspects. If the logs show that one of them ends the process, run "quern grain block
            KIND/METHOD" until you have fixed it.

      - alert: QuernTasksWait
        expr: >-
          quern_shard_task_backlog_seconds > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "attempts of {{ $labels.kind }}/{{ $labels.method }} have been waiting on {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          description: >-
            If its attempts hang or fail, repair the service that they call. If they are only numerous, raise
            --task-limit. "quern top" tells whether they wait for slots or are retries.

      - alert: QuernRunsBlocked
        # One node reports for the whole cluster, and that role can move.
        expr: >-
          max by (job, namespace, kind) (quern_workflow_blocked_runs) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} runs of {{ $labels.kind }} are blocked"
          description: >-
            "quern workflow list KIND --phase blocked" gives the reasons. Deploy a corrected program or the previous one.
            If an undo function has failed, repair the cause and run "quern workflow retry".

      - alert: QuernJobsWait
        expr: >-
          max by (job, namespace, kind) (quern_queue_oldest_job_seconds) > 900
        labels: {severity: ticket}
        annotations:
          summary: "a job of {{ $labels.kind }} has been due for {{ $value | humanizeDuration }}"
          description: >-
            "quern top" names the queue. Resume it, start more workers, or raise its limits.

      - alert: QuernJobsFail
        expr: >-
          max by (job, namespace, kind) (quern_queue_with_failing_jobs) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "jobs of {{ $labels.kind }} keep failing"
          description: >-
            "quern top" names the queue, and "quern queue show" the errors. Repair the cause, or drop the jobs.

      - alert: QuernJobsDead
        expr: >-
          max by (job, namespace, kind) (quern_queue_with_dead_jobs) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} queues of {{ $labels.kind }} have dead jobs"
          description: >-
            "quern top" names a queue. Repair the cause, and run "quern queue retry" or "quern queue drop".

      - alert: QuernCountUnknown
        expr: >-
          max by (job, namespace, kind) (quern_kind_count_unknown) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "the blocked runs or waiting jobs of {{ $labels.kind }} cannot be counted"
          description: >-
            "quern top" gives the reason. Until it is repaired, QuernRunsBlocked and QuernJobsWait may not fire.

      - alert: QuernGrainBacklog
        expr: >-
          quern_shard_backlogged_grains > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "a grain on {{ $labels.instance }} does not keep up with its messages"
          description: >-
            "quern top" names the grain. Make its handler faster, or spread the messages over more keys.

      - alert: QuernGrainHeld
        expr: >-
          quern_shard_oldest_hold_seconds > 20
        labels: {severity: page}
        annotations:
          summary: "a transaction has held a grain on {{ $labels.instance }} for more than 20 s"
          description: >-
            "quern top" names the grain and the transaction's home. Bring back the home's node or its store.

      - alert: QuernGrainsBlocked
        expr: >-
          quern_shard_blocks > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "grains or methods of {{ $labels.instance }} have been blocked for an hour"
          description: >-
            "quern grain blocks" lists the blocks. If one is no longer needed, run "quern grain unblock".

      - alert: QuernBlocksDamaged
        expr: >-
          quern_shard_damaged_blocks > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has shards that refuse all handlers and writes, because their record of blocks is damaged"
          description: >-
            Repeat each "quern grain block" that should be in effect. Then run "quern cluster read-only off", or "on" if
            the cluster should be read-only.

      - alert: QuernReadOnly
        expr: >-
          quern_shard_read_only > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has refused writes for 15 minutes, because an operator has made it read-only"
          description: >-
            Unless another store has replaced this one, run "quern cluster read-only off".

      - alert: QuernGrainsPaused
        expr: >-
          quern_shard_paused > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "messages, reminders and tasks of {{ $labels.instance }} have been paused for an hour"
          description: >-
            If the pause is no longer needed, run "quern grain resume".

      - alert: QuernBackupOld
        # The age is infinite on a node that knows no backup.
        expr: >-
          min by (job, namespace) (quern_backup_age_seconds) > 2 * max by (job, namespace)
          (quern_backup_interval_seconds > 0)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} has had no successful backup for two intervals"
          description: >-
            Look for "backup" in the nodes' logs, or run "quern backup" to see the error. If backups take longer than
            --backup-every, raise it.

      - alert: QuernNodeSick
        # QuernStoreAway reports a node that cannot use the store.
        expr: >-
          quern_lease_sick == 1 unless quern_store_open == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a bad link, is much slower than its peers, or cannot acquire shards"
          description: >-
            The node leaves its shards to healthy nodes, if there are any, and returns by itself once it is repaired.
            "quern top" gives the cause and the remedy.

      - alert: QuernBackupLags
        # Only the node that ships the log knows the exact lag.
        expr: >-
          min by (job, namespace) (quern_backup_lag_seconds) > 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the recent writes of {{ $labels.job }} cannot be restored"
          description: >-
            "quern top" gives the reason. Check that the target (--backup-dir) is reachable and fast enough. At the start
            and after a gap, wait for the backup that is being written.

      - alert: QuernClockOff
        expr: >-
          abs(quern_lease_clock_ahead_seconds) > 5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "the clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: >-
            The node accepts no shards, and gives up all once it loses one. Correct its clock or the database server's
            clock.

      - alert: QuernStoredTimeAhead
        expr: >-
          quern_shard_clock_ahead_seconds > 10
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the time of grains on {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of its clock"
          description: >-
            If the node's clock is behind, correct it. Otherwise a clock was ahead earlier, and reminders run early.
            "quern help clocks" describes the way back.

      - alert: QuernCertificateEnds
        # For a short-lived certificate, the alert fires only in the last quarter of its lifetime.
        expr: >-
          quern_tls_remaining_seconds < 604800 unless quern_tls_remaining_seconds >= quern_tls_lifetime_seconds * 0.25
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.file }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Replace the file; the node reloads it without a restart.

      - alert: QuernAccessEnds
        expr: >-
          quern_access_remaining_seconds < 604800
        labels: {severity: ticket}
        annotations:
          summary: "the access of {{ $labels.user }} expires in {{ $value | humanizeDuration }}"
          description: >-
            In the access file, give the user a later expiry date or a new token.

      - alert: QuernAccessFileRefused
        expr: >-
          quern_access_file_refused > 0
        labels: {severity: ticket}
        annotations:
          summary: "the access file of {{ $labels.instance }} is invalid"
          description: >-
            The previous version remains in effect. "quern access check FILE" shows the error.

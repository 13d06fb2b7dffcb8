# Rules for Prometheus: what is worth waking somebody for (severity: page), and what can
# wait for the morning (ticket). They expect that the nodes of a cluster share the labels job
# and, in Kubernetes, namespace. The job may have any name, and other targets too:
#
#   rule_files: [alerts.yaml]
#   scrape_configs:
#     - job_name: quern
#       static_configs: [{targets: ["n1.example:7412", "n2.example:7412", "n3.example:7412"]}]
groups:
  - name: quern
    rules:
      - alert: QuernNodeDown
        # A target is a node if its labels say so, or if it has served a node's metrics lately.
        expr: >-
          (up{job=~".*quern.*"} or up{app="quern"} or (up and last_over_time(quern_store_open[1d]))) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            The others serve its keys after 5 s; alone, it serves none. Look at its process and at the last lines of
            its log, and start it again on the same data.

      - alert: QuernReplicaAway
        expr: max by (job, namespace) (quern_store_replicas_away) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.job }} do not run"
          description: >-
            The cluster stops if it loses the majority of its replicas. "quern cluster status" names the node: start it
            again, on an empty directory if its disk is lost.

      - alert: QuernStoreAway
        expr: quern_store_open == 0
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its data"
          description: >-
            Calls get STORE_UNAVAILABLE. Bring back most of the nodes or PostgreSQL, or mend the disk that the log names:
            the node goes on by itself. Nothing that was acknowledged is lost.

      - alert: QuernDiskNearlyFull
        expr: quern_store_free_bytes < 2e9
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses writes after another {{ $value | humanize1024 }}B"
          description: >-
            Make room on the disk of its data folder. At 0 writes get OVERLOADED, reads go on, and writes are taken again
            as soon as there is room. Do not restart the node, which needs a little room to start.

      - alert: QuernShardsWithoutNode
        expr: sum by (job, namespace) (quern_lease_shards) < max by (job, namespace) (quern_placement_shards)
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} are served, not all"
          description: >-
            Calls for the keys of the others wait, or get MOVING. "quern cluster status" shows which shards lack a node
            and why; look at Consul first.

      - alert: QuernCallsFail
        expr: >-
          sum by (job, instance, reason)
          (rate(quern_server_requests_total{reason=~"INTERNAL|OVERLOADED|OUTCOME_UNKNOWN|STORE_UNAVAILABLE"}[5m])) > 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanize }} calls a second with {{ $labels.reason }}"
          description: '"quern help errors" says what each reason means; the log has the cause.'

      - alert: QuernConsulAway
        expr: sum by (job, instance) (rate(quern_authority_errors_total[1m])) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not reach Consul"
          description: >-
            Nodes serve on, but no lost one is replaced; with the store in memory they serve nothing. Bring
            Consul back, or see that it has a leader: "consul operator raft list-peers".

      - alert: QuernDefect
        expr: increase(quern_shard_handler_panics_total[1h]) + increase(quern_shard_restarts_total[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} met a defect"
          description: >-
            A handler panicked: its call failed and changed nothing. The log has the stack; mend that kind of grain, or
            report it where the kind is Quern's.

      - alert: QuernCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quern_shard_commit_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "one of 100 commits of {{ $labels.instance }} takes over {{ $value | humanizeDuration }}"
          description: The disk or PostgreSQL is slow. Every answer waits for its commit.

      - alert: QuernMemoryTight
        expr: rate(quern_shard_evicted_grains_total[5m]) > 1000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} puts {{ $value | humanize }} grains a second out of memory"
          description: They are read again when they are called. Raise --resident-limit, or give the node more memory.

      - alert: QuernMessagesKept
        expr: quern_shard_refused_grains + quern_shard_failing_grains > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has messages that were refused or keep failing"
          description: >-
            "quern top" names the grains, and "quern grain show KIND KEY" the reason. Then "quern grain retry" or "quern grain
            drop".

      - alert: QuernGrainsPaused
        expr: quern_shard_paused > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "messages and reminders of {{ $labels.instance }} have been paused for an hour"
          description: 'If that was forgotten: "quern grain resume".'

      - alert: QuernClockOff
        expr: abs(quern_lease_clock_ahead_seconds) > 5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "the clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: The node keeps its shards and takes no more. Set its clock, or that of the database.

      - alert: QuernCertificateEnds
        # A short-lived certificate counts only in the last quarter of its lifetime.
        expr: >-
          quern_tls_remaining_seconds < 7 * 86400
          unless quern_tls_remaining_seconds >= quern_tls_lifetime_seconds / 4
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: Replace the file; the node takes it without a restart.

      - alert: QuernAccessEnds
        expr: quern_access_remaining_seconds < 7 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "the access of {{ $labels.user }} ends in {{ $value | humanizeDuration }}"
          description: 'Give that user a later date, or a new token, in the access file.'

      - alert: QuernAccessFileRefused
        expr: quern_access_file_refused > 0
        labels: {severity: ticket}
        annotations:
          summary: "the access file of {{ $labels.instance }} has a mistake"
          description: 'The former one is in force. "quern access check FILE" names the mistake.'

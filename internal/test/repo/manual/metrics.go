package manual

// former is the prefix of the description of a deprecated metric name. A renamed metric is still
// exported under its old name too.
const former = "deprecated alias of "

// Metrics lists the metrics of nodes and clients.
var Metrics = []struct{ Name, Labels, Meaning string }{
	{"quern_server_requests_total", "transport, method, reason", "completed calls; `reason` is `OK` or a reason from [errors.md](errors.md)"},
	{"quern_server_request_seconds", "transport, method", "histogram of the time that a call spends in the node"},
	{"quern_server_calls_in_flight", "", "calls in progress"},
	{"quern_server_connections", "transport", "open connections"},
	{"quern_server_watches", "", "open watches"},

	{"quern_access_refusals_total", "user, reason, enforced", "requests that lacked a permission; those with `enforced=\"false\"` were executed anyway"},
	{"quern_access_remaining_seconds", "user", "time until a user's entry in the access file expires"},
	{"quern_access_file_refused", "", "1 while the access file is invalid and its previous version stays in effect"},

	{"quern_tls_lifetime_seconds", "file", "total validity period of the node's certificate, or of the CA certificate that expires first"},
	{"quern_tls_remaining_seconds", "file", "time until the node's certificate, or the first of its CA certificates, expires"},

	{"quern_store_open", "", "1 while the store is available; 0 while it is unreachable or recovering"},
	{"quern_store_free_bytes", "", "`embedded`, `replicated`: disk space that remains before writes are rejected"},
	{"quern_store_append_seconds", "", "`embedded`: histogram of the time to append to the journal and sync it"},
	{"quern_store_checkpoint_seconds", "", "`embedded`: histogram of the duration of a checkpoint, which moves journal entries to the state database"},
	{"quern_store_journal_unflushed_bytes", "", "`embedded`: bytes of the journal that no checkpoint covers yet"},
	{"quern_store_tail_bytes", "", former + "`quern_store_journal_unflushed_bytes`"},
	{"quern_store_journal_bytes_total", "", "`embedded`: bytes written to the journal"},
	{"quern_store_commits_total", "", "`embedded`: group commits"},
	{"quern_store_records_total", "", "`embedded`: records in group commits"},
	{"quern_store_refused_total", "", "`embedded`: shard commits that did not succeed"},
	{"quern_store_recoveries_total", "", "`embedded`: times that the store was reopened after a failed write"},
	{"quern_store_replicas_away", "", "`replicated`: replicas that are down"},
	{"quern_store_retries_total", "", "PostgreSQL: retried transactions"},

	{"quern_shard_turns_total", "", "executed operations"},
	{"quern_shard_overloaded_total", "", "operations that were rejected because a queue or table of their shard was full"},
	{"quern_shard_waiting_calls", "", "calls that are waiting for a lock"},
	{"quern_shard_commit_seconds", "", "histogram of the duration of a group commit"},
	{"quern_shard_commit_shards", "", "histogram of the number of shards in a group commit"},
	{"quern_shard_commit_records_total", "", "committed records"},
	{"quern_shard_commits_not_done_total", "", "shard commits that were rejected or fenced, or whose outcome is unknown"},
	{"quern_shard_fenced_commits_total", "", "commits that were rejected because another node already owned the shard; if this keeps rising, a clock is wrong"},
	{"quern_shard_resident_grains", "", "grains in memory"},
	{"quern_shard_resident_bytes", "", "estimated size of the grains in memory"},
	{"quern_shard_memory_budget_bytes", "", "the limit for the grains in memory and the cached entries together"},
	{"quern_shard_resident_sessions", "", "client sessions in memory"},
	{"quern_shard_evicted_grains_total", "", "grains evicted from memory"},
	{"quern_shard_entry_cache_bytes", "", "memory that holds entries of tables and feeds"},
	{"quern_shard_entry_misses_total", "", "times that a handler waited for entries of a table or a feed to be read from the store"},
	{"quern_shard_local_values", "", "local values, such as connections, that are open"},
	{"quern_shard_local_opens_total", "", "local values that were opened"},
	{"quern_shard_local_failures_total", "", "open functions of local values that failed or panicked, and close functions that panicked or took more than 5 s"},
	{"quern_shard_watchers", "", "open watches on the node's shards"},
	{"quern_shard_watch_events_total", "", "events created for watches"},
	{"quern_shard_followers", "", "followers of feeds and watchers of methods that are waiting for the node's grains"},
	{"quern_shard_follower_reads_total", "", "reads that ran for followers and watchers"},
	{"quern_shard_follower_replies_total", "", "replies and batches of entries sent to followers and watchers"},
	{"quern_shard_followers_refused_total", "", "followers and watchers refused because of `--max-followers`"},
	{"quern_shard_idempotency_lookups_total", "", "idempotency keys that were looked up in the store, because they were repeats or their grain had just been loaded"},
	{"quern_shard_replays_total", "", "retried calls that received their stored result"},
	{"quern_shard_handler_panics_total", "", "handlers that panicked"},
	{"quern_shard_messages_total", "", "messages between grains, including reminders, that were applied or refused"},
	{"quern_shard_message_delay_seconds", "", "histogram of the time from when a message was sent or due until it was applied or refused"},
	{"quern_shard_message_failures_total", "", "failures of message handlers; the message is retried"},
	{"quern_shard_messages_refused_total", "", "messages that were refused and returned to their senders"},
	{"quern_shard_messages_kept_total", "", "refused messages whose sender has no `OnRefusal` handler; they wait for `quern grain retry` or `drop`"},
	{"quern_shard_refused_grains", "", "grains that currently hold a refused message for which they have no handler"},
	{"quern_shard_failing_grains", "", "grains with a message that has failed at least three times"},
	{"quern_shard_messages_outgoing", "", "messages in transit to other shards"},
	{"quern_shard_ticks_total", "", "ticks of periodic reminders that were applied or refused"},
	{"quern_shard_tasks_total", "", "tasks that have ended with a reply or an error"},
	{"quern_shard_task_attempts_total", "", "attempts of tasks that have started"},
	{"quern_shard_task_failures_total", "", "attempts of tasks that returned an error other than a refusal, panicked or timed out"},
	{"quern_shard_tasks_abandoned_total", "", "attempts of tasks that were still running 5 s after their context ended"},
	{"quern_shard_tasks_running", "", "attempts of tasks that are running, including abandoned ones"},
	{"quern_shard_task_queues_waiting", "", "shards whose tasks are waiting because the node has reached `--task-limit`"},
	{"quern_shard_paused", "", "shards of this node whose messages are paused until `quern grain resume`"},
	{"quern_shard_restarts_total", "", "shard restarts caused by a bug"},
	{"quern_shard_expired_lease_replies_total", "", "cluster: replies that were withheld because the shard's lease had expired"},
	{"quern_shard_drains_total", "", "cluster: shards that were handed over gracefully"},

	{"quern_lease_shards", "", "cluster: shards that the node serves"},
	{"quern_lease_confirmed_shards", "", "cluster: shards that the node serves without a lease, so that the store confirms each reply"},
	{"quern_lease_remaining_seconds", "", "cluster: time until the node's first lease expires; 0 if it has no shards"},
	{"quern_lease_clock_ahead_seconds", "", "cluster: how far the node's clock is ahead of the store's; if they differ by more than 5 s, the node acquires no shards"},
	{"quern_lease_renewals_total", "result", "cluster: lease renewals, each for up to 64 shards"},
	{"quern_lease_takeovers_total", "", "cluster: shards acquired without a handover, including those acquired at startup"},
	{"quern_lease_releases_total", "clean", "cluster: released shards; after a release with `clean=\"false\"`, the next owner has to wait"},
	{"quern_lease_epochs_raised_total", "", "cluster: epochs raised in the store"},
	{"quern_placement_shards", "", "cluster: total number of shards"},
	{"quern_placement_writes_total", "", "cluster: shard placements written by the leading node"},
	{"quern_authority_calls_total", "call", "cluster: requests to Consul"},
	{"quern_authority_errors_total", "call", "cluster: failed requests to Consul"},
	{"quern_routing_peers", "", "cluster: open streams to other nodes"},
	{"quern_routing_forwarded_total", "", "cluster: operations forwarded to the owner of their shard"},
	{"quern_routing_repeated_total", "", "cluster: forwarded operations that were resent with the same number or idempotency key after a lost reply"},
	{"quern_routing_queued", "", "cluster: operations that are waiting for their shard to have an owner"},
	{"quern_routing_queued_total", "", "cluster: operations that had to wait for an owner"},
	{"quern_routing_refused_total", "", "cluster: operations that failed after waiting for an owner"},
	{"quern_shard_parked_calls", "", former + "`quern_shard_waiting_calls`"},
	{"quern_shard_withheld_replies_total", "", former + "`quern_shard_expired_lease_replies_total`"},
	{"quern_lease_trust_seconds", "", former + "`quern_lease_remaining_seconds`"},
	{"quern_lease_proofs_total", "result", former + "`quern_lease_renewals_total`"},
	{"quern_routing_passed_total", "", former + "`quern_routing_forwarded_total`"},
	{"quern_routing_held", "", former + "`quern_routing_queued`"},
	{"quern_routing_held_total", "", former + "`quern_routing_queued_total`"},

	{"quern_client_operations_total", "", "Go client with `Options.Metrics`: all operations"},
	{"quern_client_operations_failed_total", "", "Go client: failed operations"},
	{"quern_client_retries_total", "", "Go client: retries"},
	{"quern_client_frames_total", "", "Go client: frames sent"},
	{"quern_client_connects_total", "", "Go client: streams opened"},
}

// metricTable returns the manual's table of metrics.
func metricTable(*source) (string, error) { //nolint:unparam // all generators have this signature
	rows := [][]string{{"metric", "labels", "meaning"}}
	for _, m := range Metrics {
		rows = append(rows, []string{code(m.Name), m.Labels, m.Meaning})
	}
	return table(rows...), nil
}

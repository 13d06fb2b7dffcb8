package manual

import "strings"

// former is the prefix of the description of a deprecated metric name. A renamed metric is
// still exported under its old name too.
const former = "deprecated alias of "

// Metrics lists the metrics of nodes and clients.
var Metrics = []struct{ Name, Labels, Meaning string }{
	{"quern_server_requests_total", "transport, method, reason", "completed calls; `reason` is `OK` or a reason from [Errors](errors.md)"},
	{"quern_server_request_seconds", "transport, method", "histogram of the time that a call spends in the node"},
	{"quern_server_calls_in_flight", "", "calls in progress"},
	{"quern_server_connections", "transport", "open connections"},
	{"quern_server_watches", "", "open watches"},
	{"quern_server_memory_bytes", "", "estimated memory of connections, request bodies and watches"},
	{"quern_server_memory_limit_bytes", "", "the limit of that memory"},

	{"quern_method_runs_total", "kind, method, source, outcome", "runs of the handlers and tasks of your own kinds; `outcome` is `ok`, `refused` or `failed`"},
	{"quern_method_handler_seconds", "kind, method, source, slow", "sampled histogram of the time in the handler; `slow` is `true` for slow handlers and attempts of tasks"},
	{"quern_method_reply_seconds", "kind, method", "sampled histogram of the time that a call spends in its shard, including the wait for the commit"},
	{"quern_kind_state_bytes", "kind", "histogram of the size of each state that is written to the store, without its tables and feeds"},
	{"quern_index_query_seconds", "kind, index, operation", "histogram of the time of the [queries of an index](#indexes)"},
	{"quern_index_entries_read_total", "kind, index, operation", "entries that those queries have read"},
	{"quern_index_results_total", "kind, index, operation", "rows and groups that they have returned"},

	{"quern_workflow_blocked_runs", "kind", "[blocked runs](workflows.md#operations) of the whole cluster, up to 10,000; only the owner of shard 0 has this metric and the next four"},
	{"quern_queue_oldest_job_seconds", "kind", "how long the oldest job that is due has been waiting in any [queue](queues.md#operations) of the kind, or 0"},
	{"quern_queue_with_dead_jobs", "kind", "the queues of the kind that have dead jobs"},
	{"quern_queue_with_failing_jobs", "kind", "the queues of the kind in which a job keeps failing"},
	{"quern_kind_count_unknown", "kind", "1 while one of those four values cannot be read, and absent otherwise; that value is then absent or too low"},

	{"quern_access_refusals_total", "user, reason, enforced", "requests that lacked a permission; those with `enforced=\"false\"` were executed anyway"},
	{"quern_access_remaining_seconds", "user", "time until a user's entry in the access file expires"},
	{"quern_access_file_refused", "", "1 while the access file is invalid and its previous version stays in effect"},

	{"quern_tls_lifetime_seconds", "file", "total validity period of the node's certificate, or of the CA certificate that expires first"},
	{"quern_tls_remaining_seconds", "file", "time until the node's certificate, or the first of its CA certificates, expires"},

	{"quern_backup_age_seconds", "", "time since the start of the newest complete backup in the node's `--backup-dir`, or `+Inf` if there is none; in a cluster, take the minimum"},
	{"quern_backup_interval_seconds", "", "the value of `--backup-every`, or 0 without a schedule"},
	{"quern_backup_lag_seconds", "", "with `--backup-continuous`, the age of the latest moment that the node knows to be restorable; in a cluster, take the minimum"},
	{"quern_backup_gaps_total", "", "gaps that the node has found in the continuous backup"},
	{"quern_backup_failures_total", "", "failed attempts to read or write `--backup-dir`"},

	{"quern_store_open", "", "1 while the store is available; 0 while it is unreachable or recovering"},
	{"quern_store_damaged", "", "`embedded`, `replicated`: 1 while the data directory has known damage"},
	{"quern_store_free_bytes", "", "`embedded`, `replicated`: disk space that remains before writes are rejected"},
	{"quern_store_compaction_backlog_bytes", "", "`embedded`, `replicated`: estimate of the data that the node's background compactions have yet to rewrite"},
	{"quern_store_throttled_ratio", "", "`embedded`, `replicated`: part of about the last 20 s for which commits were delayed, because compactions or checkpoints were behind"},
	{"quern_store_append_seconds", "", "`embedded`: histogram of the time to append to the journal and sync it"},
	{"quern_store_checkpoint_seconds", "", "`embedded`: histogram of the duration of a checkpoint, which moves journal entries to the state database"},
	{"quern_store_journal_unflushed_bytes", "", "`embedded`: bytes of the journal that no checkpoint covers yet"},
	{"quern_store_tail_bytes", "", former + "`quern_store_journal_unflushed_bytes`"},
	{"quern_store_journal_bytes_total", "", "`embedded`: bytes written to the journal"},
	{"quern_store_commits_total", "", "`embedded`: group commits"},
	{"quern_store_records_total", "", "`embedded`: records in group commits"},
	{"quern_store_refused_total", "", "`embedded`: shard commits that did not succeed"},
	{"quern_store_recoveries_total", "", "`embedded`: times that the store was reopened after a failed write"},
	{"quern_store_leader", "", "`replicated`: 1 on the node whose replica is the Raft leader, and 0 on the others"},
	{"quern_store_replicas_away", "", "`replicated`: replicas that are down"},
	{"quern_store_voters_away", "", "`replicated`: those of them that are voters"},
	{"quern_store_server_up", "server", "PostgreSQL in a cluster: 1 while the node can use [the server](servers.md)"},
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
	{"quern_shard_query_runs_total", "", "runs of query methods for their watchers"},
	{"quern_shard_query_window_bytes", "", "estimated memory of the watched queries"},
	{"quern_shard_query_delay_seconds", "", "how long the oldest due run of a query method has waited"},
	{"quern_shard_follower_reads_total", "", "reads that ran for followers and watchers"},
	{"quern_shard_follower_replies_total", "", "replies and batches of entries sent to followers and watchers"},
	{"quern_shard_followers_refused_total", "", "followers and watchers refused because of `--max-followers`"},
	{"quern_shard_idempotency_lookups_total", "", "idempotency keys that were looked up in the store, because they were repeats or their grain had just been loaded"},
	{"quern_shard_replays_total", "", "retried calls that received their stored result"},
	{"quern_shard_handler_panics_total", "", "handlers that panicked"},
	{"quern_shard_handlers_abandoned_total", "", "runs of handlers that did not return in time"},
	{"quern_shard_handlers_hanging", "", "abandoned runs of handlers that are still running"},
	{"quern_shard_messages_total", "", "messages between grains, including reminders, that were applied or refused"},
	{"quern_shard_messages_ahead_total", "", "messages that went to another shard of the node without waiting for a commit"},
	{"quern_shard_message_delay_seconds", "", "histogram of the time from when a message was sent or due until it was applied or refused"},
	{"quern_shard_message_failures_total", "", "failures of message handlers; the message is retried"},
	{"quern_shard_messages_refused_total", "", "messages that were refused and returned to their senders"},
	{"quern_shard_messages_kept_total", "", "refused messages whose sender has no `OnRefusal` handler; they wait for `quern grain retry` or `drop`"},
	{"quern_shard_subscriptions_started_total", "", "subscriptions to feeds that began"},
	{"quern_shard_subscriptions_ended_total", "", "subscriptions that ended because of a refusal, their lag, a missing entry or the deletion of their publisher"},
	{"quern_shard_subscription_entries_total", "", "entries of feeds that subscribers applied or refused"},
	{"quern_shard_refused_grains", "", "grains that currently hold a refused message for which they have no handler"},
	{"quern_shard_crashing_calls", "", "calls that are refused because their handlers have crashed nodes"},
	{"quern_shard_crash_suspects", "", "calls, messages and tasks that are [suspects](crashes.md), because they were running when a node was lost"},
	{"quern_shard_crash_loops", "", "shards that have [lost their owners](crashes.md#crash-loops) at least four times within an hour, most recently in the last ten minutes"},
	{"quern_shard_failing_grains", "", "grains with a message that has failed at least three times"},
	{"quern_shard_transactions_total", "", "[transactions](../guide/transactions.md) that have committed, counted at their homes"},
	{"quern_shard_transactions_with_holds_total", "", "those of them that have held grains"},
	{"quern_shard_transaction_fetches_total", "", "times that a transaction has waited for entries from the store, and has then run its handlers again"},
	{"quern_shard_transaction_retries_total", "", "tries of transactions that found a grain taken, or could not reach a grain"},
	{"quern_shard_held_grains", "", "grains in memory that a transaction holds"},
	{"quern_shard_oldest_hold_seconds", "", "the age of the oldest of those holds"},
	{"quern_shard_clock_ahead_seconds", "", "how far the time of grains is [ahead of the node's clock](clocks.md)"},
	{"quern_shard_messages_outgoing", "", "messages in transit to other shards"},
	{"quern_shard_ticks_total", "", "ticks of periodic reminders that were applied or refused"},
	{"quern_shard_queued_calls", "", "calls that wait for a processor"},
	{"quern_shard_shed_calls_total", "", "such calls that did not run, because their callers had gone or the node was overloaded"},
	{"quern_shard_shedding", "", "1 if the node has been [overloaded](overload.md) within the last 10 s"},
	{"quern_shard_backlogged_grains", "", "grains in memory that have 10,000 waiting messages, or an inbox that is nearly full"},
	{"quern_shard_tasks_total", "", "tasks that have ended with a reply or an error"},
	{"quern_shard_task_attempts_total", "", "attempts of tasks that have started"},
	{"quern_shard_task_failures_total", "", "attempts of tasks that returned an error other than a refusal, panicked or timed out"},
	{"quern_shard_tasks_abandoned_total", "", "attempts of tasks that were still running 5 s after their context ended"},
	{"quern_shard_tasks_running", "", "attempts of tasks that are running, including abandoned ones"},
	{"quern_shard_task_queues_waiting", "", "queues of tasks that are waiting for a slot; a shard has one for each task, and one for its retries"},
	{"quern_shard_task_backlog_seconds", "kind, method", "how long attempts of a task have been waiting without a break; the labels are empty for tasks that an earlier release has queued"},
	{"quern_shard_blocks", "", "blocks of grains and methods in this node's shards; see `quern grain blocks`"},
	{"quern_shard_damaged_blocks", "", "shards that refuse all handlers and writes, because their record of blocks is damaged"},
	{"quern_shard_read_only", "", "shards of this node that refuse writes until `quern cluster read-only off`"},
	{"quern_shard_paused", "", "shards of this node whose messages are paused until `quern grain resume`"},
	{"quern_shard_restarts_total", "", "shard restarts caused by a bug"},
	{"quern_shard_expired_lease_replies_total", "", "cluster: replies that were withheld because the shard's lease had expired"},
	{"quern_shard_drains_total", "", "cluster: shards that were handed over gracefully"},

	{"quern_lease_shards", "", "cluster: shards that the node serves"},
	{"quern_lease_confirmed_shards", "", "cluster: shards that the node serves without a lease, so that the store confirms each reply"},
	{"quern_lease_remaining_seconds", "", "cluster: time until the node's first lease expires; 0 if it has no shards"},
	{"quern_lease_clock_ahead_seconds", "", "cluster: how far the node's clock is ahead of the store's; if they differ by more than 5 s, the node acquires no shards"},
	{"quern_lease_sick", "", "cluster: 1 while the node is sick or has left its shards to other nodes, and otherwise 0"},
	{"quern_lease_renewals_total", "result", "cluster: lease renewals, each for up to 64 shards"},
	{"quern_lease_takeovers_total", "", "cluster: shards acquired without a handover, including those acquired at startup"},
	{"quern_lease_releases_total", "clean", "cluster: released shards; after a release with `clean=\"false\"`, the next owner has to wait"},
	{"quern_lease_epochs_raised_total", "", "cluster: epochs raised in the store"},
	{"quern_placement_shards", "", "cluster: total number of shards"},
	{"quern_placement_writes_total", "", "cluster: shard placements written by the leading node"},
	{"quern_authority_calls_total", "call", "cluster: requests to Consul"},
	{"quern_authority_errors_total", "call", "cluster: failed requests to Consul"},
	{"quern_routing_peers", "", "cluster: open streams to other nodes"},
	{"quern_routing_polls_total", "", "cluster: requests that asked other nodes for the shards' owners while Consul was unreachable"},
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

// metricTable returns the manual's table of metrics. Labels follow a name in braces, as in a query. A
// deprecated name appears in the row of the metric that has replaced it.
func metricTable(*source) (string, error) { //nolint:unparam // all generators have this signature
	aliases := make(map[string]string)
	for _, m := range Metrics {
		if current, ok := strings.CutPrefix(m.Meaning, former); ok {
			aliases[current] = "; deprecated alias: " + code(m.Name)
		}
	}
	rows := [][]string{{"metric", "meaning"}}
	for _, m := range Metrics {
		if strings.HasPrefix(m.Meaning, former) {
			continue
		}
		series := m.Name
		if m.Labels != "" {
			series += "{" + m.Labels + "}"
		}
		rows = append(rows, []string{code(series), m.Meaning + aliases[code(m.Name)]})
	}
	return table(rows...), nil
}

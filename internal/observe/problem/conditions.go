package problem

import (
	"time"

	"github.com/quern-io/quern/internal/sys/clock"
)

// Condition is something that can be wrong with a node or a cluster. It must not be modified.
type Condition struct {
	// Urgent is set if callers are always affected, or soon will be. Otherwise the code that detects the condition
	// may still find an occurrence urgent. A log record is urgent if it is an error.
	Urgent bool
	// Remedy tells the operator what to do. If it ends with a command, a finding adds the arguments.
	Remedy string
	// Limit and Share are an absolute and a relative threshold, which the findings and the alert both use.
	Limit, Share float64
	Alert        Alert // the zero value if no metric shows the condition
}

// Alert is a Prometheus rule. In its texts, $limit and $share stand for the thresholds of the condition, and
// $percent for the share as a percentage.
type Alert struct {
	Name    string // released: operators route by it, and nodes compare it
	Note    string // a comment on the expression
	Expr    string
	For     string // how long the expression must hold; a finding has no such delay
	Page    bool   // the severity is "page", not "ticket"
	Summary string
	// Description has the remedy for a reader who knows only the metric, not the cause.
	Description string
}

// Duration returns a limit that is given in seconds.
func (c *Condition) Duration() time.Duration { return time.Duration(c.Limit * float64(time.Second)) }

// alerts has the conditions that have a rule of their own, in the order of their declarations.
var alerts []*Condition

// alerting declares a condition that has an alert.
func alerting(c Condition) *Condition {
	alerts = append(alerts, &c)
	return &c
}

// variant declares a case of c that needs another remedy. It has the thresholds and the alert of c.
func (c *Condition) variant(v Condition) *Condition {
	v.Limit, v.Share = c.Limit, c.Share
	v.Alert = c.Alert
	return &v
}

const crashRemedy = "Unless somebody has killed the nodes, the cause is at the end of their logs, or in the kernel's log. If it is a handler, run " +
	`"quern grain block KIND/METHOD" until you have fixed it.`

const linkRemedy = "Check the routes, the firewalls and the MTU between the two machines, and the load on both."

// The conditions that have both findings and an alert. Run "make docs" after a change.
var (
	NodeDown = alerting(Condition{
		Urgent: true,
		Remedy: "The other nodes take over its keys after 5 s. Check its process and the end of its log, then restart it with the same data.",
		Alert: Alert{
			Name:    "QuernNodeDown",
			Note:    "A target counts as a node if its labels name Quern, or if it served Quern's metrics in the last day.",
			Expr:    `(up{job=~".*quern.*"} or up{app="quern"} or (up and last_over_time(quern_store_open[1d]))) == 0`,
			For:     "1m",
			Page:    true,
			Summary: "{{ $labels.instance }} is not responding",
			Description: "In a cluster, the other nodes take over its keys after 5 s; a standalone node's keys are unavailable. Check its process and the " +
				"end of its log, and restart it with the same data directory.",
		},
	})

	ReplicaAway = alerting(Condition{
		Remedy: `Find the node with "quern cluster status". Unless it reports a problem here, restart it. If its disk is lost, use an empty data ` +
			`directory. If the node is gone for good, run "quern cluster remove".`,
		Alert: Alert{
			Name:    "QuernReplicaAway",
			Expr:    "max by (job, namespace) (quern_store_voters_away) > 0",
			For:     "5m",
			Page:    true,
			Summary: "{{ $value }} voters of {{ $labels.job }} are down",
			Description: `The cluster stops serving if it loses a majority of its voters. Find the node with "quern cluster status" and restart it, with ` +
				"an empty data directory if its disk was lost.",
		},
	})

	StoreAway = alerting(Condition{
		Urgent: true,
		Remedy: "Bring back a majority of the nodes, or repair the disk named in the log. The node then recovers automatically. No acknowledged " +
			"write is lost.",
		Alert: Alert{
			Name:    "QuernStoreAway",
			Expr:    "quern_store_open == 0",
			For:     "10s",
			Page:    true,
			Summary: "{{ $labels.instance }} cannot reach its store",
			Description: "Calls fail with STORE_UNAVAILABLE. Bring back a majority of the nodes or PostgreSQL, or repair the disk named in the log. The node " +
				"then recovers automatically, and no acknowledged write is lost.",
		},
	})
	ReplicaCatchingUp = StoreAway.variant(Condition{
		Remedy: "Wait, and keep the other nodes running. If the remaining commits keep growing, reduce the writes. If nothing changes, read the " +
			"log of the store's leader.",
	})
	ReplicaHindered = StoreAway.variant(Condition{
		Urgent: true,
		Remedy: "The node keeps trying. If a disk lacks room, free up space on it; for the leader's disk, fewer writes help too. Bring back any " +
			"node that is down.",
	})
	PostgresAway = StoreAway.variant(Condition{
		Urgent: true,
		Remedy: `The log and "quern store status" give the reason. If PostgreSQL is down, bring it back, and the node recovers automatically.`,
	})

	StoreDamaged = alerting(Condition{
		Urgent: true,
		Remedy: `Stop the node and check its disk. Restore a backup, or save what is readable with "quern restore DATA --data NEW --skip-damaged".`,
		Alert: Alert{
			Name:    "QuernStoreDamaged",
			Expr:    "quern_store_damaged > 0",
			Page:    true,
			Summary: "{{ $labels.instance }} has a damaged file in its data directory",
			Description: `"quern top" names the file. Check the disk. A replica is rebuilt from the others, so keep them running. For a single node, ` +
				`restore a backup, or save what is readable with "quern restore DATA --data NEW --skip-damaged".`,
		},
	})
	ReplicaDamaged = StoreDamaged.variant(Condition{
		Urgent: true,
		Remedy: "Unless the error has other advice, keep all nodes running until this one has rebuilt its replica, and then check its disk. Do not empty its data directory, because " +
			`the others may need its vote. If all replicas are damaged, restore the cluster; see "quern help backup".`,
	})

	DiskNearlyFull = alerting(Condition{
		Urgent: true,
		Remedy: `Free up space on the disk that holds the data directory, or delete data and then run "quern store compact".`,
		Limit:  2e9, // bytes
		Alert: Alert{
			Name:    "QuernDiskNearlyFull",
			Expr:    "quern_store_free_bytes < $limit",
			For:     "1m",
			Page:    true,
			Summary: "{{ $labels.instance }} will reject writes after another {{ $value | humanize1024 }}B",
			Description: `Free up space on the disk that holds the data directory, or delete data and then run "quern store compact". When no space is left, ` +
				"writes fail with OVERLOADED unless they remove data; reads continue.",
		},
	})
	ReplicaStalled = DiskNearlyFull.variant(Condition{
		Urgent: true,
		Remedy: "Free up space on the disk that holds the data directory, and the node rejoins. Or delete data through the other nodes, and then " +
			"start this node with an empty data directory.",
	})

	ShardsWithoutNode = alerting(Condition{
		Urgent: true,
		Remedy: "If a node has just failed, wait 10 s. If the problem persists, check Consul first, then start the missing node.",
		Alert: Alert{
			Name:    "QuernShardsWithoutNode",
			Expr:    "sum by (job, namespace) (quern_lease_shards) < max by (job, namespace) (quern_placement_shards)",
			For:     "30s",
			Page:    true,
			Summary: "only {{ $value }} shards of {{ $labels.job }} are being served",
			Description: `Calls for keys in the remaining shards wait or fail with MOVING. "quern cluster status" shows which shards have no owner, and why. ` +
				"Check Consul first.",
		},
	})

	CallsFail = alerting(Condition{
		Urgent: true,
		Remedy: `See "quern help errors" for the meaning of this reason, and the node's log for the cause.`,
		Limit:  1, // calls per second
		Alert: Alert{
			Name: "QuernCallsFail",
			Expr: "sum by (job, instance, reason) " +
				`(rate(quern_server_requests_total{reason=~"INTERNAL|OVERLOADED|OUTCOME_UNKNOWN|STORE_UNAVAILABLE"}[5m])) > $limit`,
			For:         "5m",
			Page:        true,
			Summary:     "{{ $labels.instance }} fails {{ $value | humanize }} calls per second with {{ $labels.reason }}",
			Description: `"quern help errors" explains each reason, and the log shows the cause.`,
		},
	})

	Overloaded = alerting(Condition{
		Urgent: true,
		Remedy: "Reduce the load, make the handlers faster, or add processors or nodes. If one key gets most of the calls, spread them over more " +
			"keys, because a shard runs on one processor.",
		Alert: Alert{
			Name:        "QuernOverloaded",
			Expr:        "quern_shard_shedding > 0",
			For:         "1m",
			Page:        true,
			Summary:     "{{ $labels.instance }} sheds calls that wait too long for a processor",
			Description: `"quern top" names the kind. Reduce the load, make its handlers faster, or add processors or nodes.`,
		},
	})

	ConsulAway = alerting(Condition{
		Urgent: true,
		Remedy: `Bring Consul back, or check that it has a leader with "consul operator raft list-peers". If the leader's machine has bad links, stop that server.`,
		Alert: Alert{
			Name:    "QuernConsulAway",
			Expr:    "sum by (job, instance) (rate(quern_authority_errors_total[1m])) > 1",
			For:     "1m",
			Page:    true,
			Summary: "{{ $labels.instance }} cannot reach Consul",
			Description: "Nodes keep serving, but a lost node's shards are not taken over. With the memory store, nodes stop serving. Bring Consul back, and " +
				`check that it has a leader with "consul operator raft list-peers".`,
		},
	})

	Defect = alerting(Condition{
		Urgent: true,
		Remedy: "The stack trace is in the log. Fix the handler, or report a bug if the kind is built into Quern.",
		Alert: Alert{
			Name:    "QuernDefect",
			Expr:    "increase(quern_shard_handler_panics_total[1h]) + increase(quern_shard_restarts_total[1h]) > 0",
			Page:    true,
			Summary: "{{ $labels.instance }} recovered from a panic",
			Description: "A handler panicked. Its call failed and changed nothing. The log contains the stack trace. Fix the handler, or report a bug if it " +
				"belongs to a built-in kind.",
		},
	})

	HandlerHangs = alerting(Condition{
		Remedy: "The stack trace is in the log. Correct the program, or roll it back.",
		Alert: Alert{
			Name:    "QuernHandlerHangs",
			Expr:    "increase(quern_shard_handlers_abandoned_total[10m]) + quern_shard_handlers_hanging > 0",
			Page:    true,
			Summary: "a handler does not return on {{ $labels.instance }}",
			Description: `"quern top" names the method and the keys, and the log contains the stack trace. Correct the program, or stop the method with ` +
				`"quern grain block". Only a restart of the node ends the runs that were abandoned.`,
		},
	})

	CommitsSlow = alerting(Condition{
		Remedy: "The disk may be slow, and every reply has to wait for its commit.",
		Limit:  0.1, // seconds
		Alert: Alert{
			Name:        "QuernCommitsSlow",
			Expr:        "histogram_quantile(0.99, sum by (job, instance, le) (rate(quern_shard_commit_seconds_bucket[5m]))) > $limit",
			For:         "5m",
			Summary:     "p99 commit latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}",
			Description: "The store is slow, or the machine is short of CPU. Every reply waits for its commit.",
		},
	})
	PostgresCommitsSlow = CommitsSlow.variant(Condition{
		Remedy: "PostgreSQL or the network may be slow, and every reply has to wait for its commit.",
	})
	ReplicatedCommitsSlow = CommitsSlow.variant(Condition{
		Remedy: "A disk or the network may be slow, and every reply has to wait for its commit.",
	})
	WritesThrottled = &Condition{
		Remedy: "The writes arrive faster than the store can merge them, which takes about ten times their size in disk writes. Write less, or " +
			"use a faster disk or more processors. In a cluster, check the node with the largest backlog.",
		Share: 0.05, // of the recent time
		Alert: CommitsSlow.Alert,
	}

	MethodFails = alerting(Condition{
		Remedy: "Callers get the handler's error, and the log has the errors of messages and tasks. If the handler means to decline a request, " +
			"return a failure.Refusal.",
		Limit: 0.1,  // failed runs per second
		Share: 0.05, // of the method's runs
		Alert: Alert{
			Name: "QuernMethodFails",
			Expr: `sum by (job, namespace, kind, method, source) (rate(quern_method_runs_total{outcome="failed"}[5m])) > $limit > $share * sum by ` +
				"(job, namespace, kind, method, source) (rate(quern_method_runs_total[5m]))",
			For:     "5m",
			Summary: "{{ $labels.kind }}/{{ $labels.method }} ({{ $labels.source }}) fails {{ $value | humanize }} times per second",
			Description: "More than $percent of its runs fail. Callers get the handler's error, and the log has the errors of messages and tasks. If the " +
				"handler means to decline a request, return a failure.Refusal.",
		},
	})

	HandlerSlow = alerting(Condition{
		Remedy: "The other grains of a shard wait while a handler runs. If it does long work, move that to a slow handler or a task.",
		Limit:  0.1, // seconds
		Alert: Alert{
			Name: "QuernHandlerSlow",
			Expr: "histogram_quantile(0.99, sum by (job, namespace, kind, method, source, le) " +
				`(rate(quern_method_handler_seconds_bucket{slow="false"}[5m]))) > $limit`,
			For:     "5m",
			Summary: "p99 time in the handler of {{ $labels.kind }}/{{ $labels.method }} ({{ $labels.source }}) is {{ $value | humanizeDuration }}",
			Description: "The other grains of a shard wait while a handler runs. Unless the machine is short of CPU, move long work to a slow handler or a " +
				"task.",
		},
	})

	MemoryTight = alerting(Condition{
		Remedy: "Evicted grains are reloaded on their next call. Raise --memory-budget or --resident-limit, or give the node more memory.",
		Limit:  1000, // grains per second
		Alert: Alert{
			Name:        "QuernMemoryTight",
			Expr:        "rate(quern_shard_evicted_grains_total[5m]) > $limit",
			For:         "10m",
			Summary:     "{{ $labels.instance }} evicts {{ $value | humanize }} grains per second from memory",
			Description: "Evicted grains are reloaded on their next call. Raise --memory-budget or --resident-limit, or give the node more memory.",
		},
	})

	ClientMemoryFull = alerting(Condition{
		Urgent: true,
		Remedy: "Give the node more memory, or spread the clients over more nodes. If quern_server_watches is low, stop the clients that stall in " +
			"their uploads or read slowly.",
		Share: 0.7, // of the memory for clients; above it, a node soon refuses watches
		Alert: Alert{
			Name:    "QuernClientMemoryFull",
			Expr:    "quern_server_memory_bytes > $share * quern_server_memory_limit_bytes",
			For:     "1m",
			Page:    true,
			Summary: "streams, requests and unread replies have nearly used up the memory for clients of {{ $labels.instance }}",
			Description: "New streams and large reads are refused first, and then large requests. Give the node more memory, or spread the clients over more nodes. If " +
				"quern_server_watches is low, stop the clients that stall in their uploads or read slowly.",
		},
	})

	MessagesKept = alerting(Condition{
		Remedy: `List the messages with "quern grain list --stuck", then run "quern grain retry" or "quern grain drop".`,
		Alert: Alert{
			Name:        "QuernMessagesKept",
			Expr:        "quern_shard_refused_grains + quern_shard_failing_grains > 0",
			Summary:     "{{ $labels.instance }} has messages that were refused or keep failing",
			Description: `"quern grain list --stuck" lists the messages and their errors. Then run "quern grain retry" or "quern grain drop".`,
		},
	})
	MessagesFail = MessagesKept.variant(Condition{
		Remedy: `Run "quern grain list --stuck" to see the errors. Fix the handler, or run "quern grain drop".`,
	})
	MessagesUncounted = MessagesKept.variant(Condition{
		Remedy: "The messages are being read from the store. Check again in a moment.",
	})
	MessageCrashes = MessagesKept.variant(Condition{
		Urgent: true,
		Remedy: `Fix the handler, and then run "quern grain retry --all --error CRASHES_NODE".`,
	})

	CallCrashes = alerting(Condition{
		Urgent: true,
		// The remedy is a command that depends on the call.
		Alert: Alert{
			Name:        "QuernCallCrashes",
			Expr:        "quern_shard_crashing_calls > 0",
			Page:        true,
			Summary:     "{{ $labels.instance }} refuses a call whose handler has crashed nodes",
			Description: `"quern top" names the kind, the method and the key. Fix the handler, and then run "quern grain retry KIND KEY calls".`,
		},
	})

	CrashSuspect = alerting(Condition{
		Remedy: crashRemedy,
		Alert: Alert{
			Name:    "QuernCrashSuspect",
			Expr:    "quern_shard_crash_suspects > 0",
			For:     "1m",
			Summary: "{{ $labels.instance }} suspects a handler of ending processes",
			Description: `"quern top" names the kind, the method and the key. If the logs show that the handler ends the process, run "quern grain block ` +
				`KIND/METHOD" until you have fixed it.`,
		},
	})

	CrashLoop = alerting(Condition{
		Urgent: true,
		Remedy: crashRemedy + " This report ends ten minutes after the last crash.",
		Alert: Alert{
			Name:    "QuernCrashLoop",
			Expr:    "quern_shard_crash_loops > 0",
			Page:    true,
			Summary: "shards of {{ $labels.instance }} have lost their owners at least four times within an hour",
			Description: `"quern top" names the suspects. If the logs show that one of them ends the process, run "quern grain block KIND/METHOD" until you ` +
				"have fixed it.",
		},
	})

	TasksWait = alerting(Condition{
		Remedy: "If the attempts hang, repair the service that they call, or start the task with a shorter grains.Timeout. If they are only " +
			"numerous, raise --task-limit.",
		Limit: 10, // seconds
		Alert: Alert{
			Name: "QuernTasksWait",
			Expr: "quern_shard_task_backlog_seconds > $limit",
			For:  "5m",
			Summary: "attempts of {{ $labels.kind }}/{{ $labels.method }} have been waiting on {{ $labels.instance }} for {{ $value | humanizeDuration " +
				"}}",
			Description: `If its attempts hang or fail, repair the service that they call. If they are only numerous, raise --task-limit. "quern top" tells ` +
				"whether they wait for slots or are retries.",
		},
	})
	RetriesWait = TasksWait.variant(Condition{
		Remedy: "Repair the cause of the failures, which the log has. The retries speed up by themselves once they succeed.",
	})

	RunsBlocked = alerting(Condition{
		Remedy: "If the code is at fault, deploy a corrected program or the previous one, and the runs continue within a minute. To give up this " +
			"run, run: quern workflow abort",
		Alert: Alert{
			Name:    "QuernRunsBlocked",
			Note:    "One node reports for the whole cluster, and that role can move.",
			Expr:    "max by (job, namespace, kind) (quern_workflow_blocked_runs) > 0",
			For:     "5m",
			Summary: "{{ $value }} runs of {{ $labels.kind }} are blocked",
			Description: `"quern workflow list KIND --phase blocked" gives the reasons. Deploy a corrected program or the previous one. If an undo function ` +
				`has failed, repair the cause and run "quern workflow retry".`,
		},
	})
	UndoFailed = RunsBlocked.variant(Condition{
		Remedy: "Repair the cause, and then run: quern workflow retry",
	})

	JobsWait = alerting(Condition{
		Remedy: "Start more workers if workers take the jobs, or raise the limits with SetLimit. To see the limits, run: quern queue show",
		Limit:  900, // seconds
		Alert: Alert{
			Name:        "QuernJobsWait",
			Expr:        "max by (job, namespace, kind) (quern_queue_oldest_job_seconds) > $limit",
			Summary:     "a job of {{ $labels.kind }} has been due for {{ $value | humanizeDuration }}",
			Description: `"quern top" names the queue. Resume it, start more workers, or raise its limits.`,
		},
	})
	QueuePaused = JobsWait.variant(Condition{
		Remedy: "If the pause is no longer needed, run: quern queue resume",
	})

	JobsFail = alerting(Condition{
		Remedy: "Repair the cause, or drop the job. To see the errors, run: quern queue show",
		Alert: Alert{
			Name:        "QuernJobsFail",
			Expr:        "max by (job, namespace, kind) (quern_queue_with_failing_jobs) > 0",
			For:         "15m",
			Summary:     "jobs of {{ $labels.kind }} keep failing",
			Description: `"quern top" names the queue, and "quern queue show" the errors. Repair the cause, or drop the jobs.`,
		},
	})

	JobsDead = alerting(Condition{
		Remedy: "Repair the cause, and then retry or drop the jobs. To see their errors, run: quern queue show",
		Alert: Alert{
			Name:        "QuernJobsDead",
			Expr:        "max by (job, namespace, kind) (quern_queue_with_dead_jobs) > 0",
			Summary:     "{{ $value }} queues of {{ $labels.kind }} have dead jobs",
			Description: `"quern top" names a queue. Repair the cause, and run "quern queue retry" or "quern queue drop".`,
		},
	})

	CountUnknown = alerting(Condition{
		Remedy: `Check the store and the load, and that "quern grain kinds" shows the kind's index as ready.`,
		Alert: Alert{
			Name:        "QuernCountUnknown",
			Expr:        "max by (job, namespace, kind) (quern_kind_count_unknown) > 0",
			For:         "15m",
			Summary:     "the blocked runs or waiting jobs of {{ $labels.kind }} cannot be counted",
			Description: `"quern top" gives the reason. Until it is repaired, QuernRunsBlocked and QuernJobsWait may not fire.`,
		},
	})

	GrainBacklog = alerting(Condition{
		Remedy: `"quern grain show" lists the messages. If they fail, fix the cause. Otherwise make the grain's handler faster, or spread the messages over more keys.`,
		Alert: Alert{
			Name:        "QuernGrainBacklog",
			Expr:        "quern_shard_backlogged_grains > 0",
			For:         "5m",
			Summary:     "a grain on {{ $labels.instance }} does not keep up with its messages",
			Description: `"quern top" names the grain. Make its handler faster, or spread the messages over more keys.`,
		},
	})

	GrainHeld = alerting(Condition{
		Urgent: true,
		Remedy: `Find the node of the home with "quern cluster where", and bring back that node or its store. The hold then ends by itself.`,
		Limit:  20, // seconds; more than a takeover
		Alert: Alert{
			Name:        "QuernGrainHeld",
			Expr:        "quern_shard_oldest_hold_seconds > $limit",
			Page:        true,
			Summary:     "a transaction has held a grain on {{ $labels.instance }} for more than $limit s",
			Description: `"quern top" names the grain and the transaction's home. Bring back the home's node or its store.`,
		},
	})

	GrainsBlocked = alerting(Condition{
		Remedy: `"quern grain blocks" lists the blocks. If one is no longer needed, pass its arguments to "quern grain unblock".`,
		Alert: Alert{
			Name:        "QuernGrainsBlocked",
			Expr:        "quern_shard_blocks > 0",
			For:         "1h",
			Summary:     "grains or methods of {{ $labels.instance }} have been blocked for an hour",
			Description: `"quern grain blocks" lists the blocks. If one is no longer needed, run "quern grain unblock".`,
		},
	})

	BlocksDamaged = alerting(Condition{
		Urgent: true,
		Remedy: `Repeat each "quern grain block" that should be in effect; the audit lines in the logs have them. Then run "quern cluster read-only ` +
			`off", or "quern cluster read-only on" if the cluster should be read-only.`,
		Alert: Alert{
			Name:    "QuernBlocksDamaged",
			Expr:    "quern_shard_damaged_blocks > 0",
			Page:    true,
			Summary: "{{ $labels.instance }} has shards that refuse all handlers and writes, because their record of blocks is damaged",
			Description: `Repeat each "quern grain block" that should be in effect. Then run "quern cluster read-only off", or "on" if the cluster should be ` +
				"read-only.",
		},
	})

	ReadOnly = alerting(Condition{
		Urgent: true,
		Remedy: `Unless another store has replaced this one, run "quern cluster read-only off".`,
		Alert: Alert{
			Name:        "QuernReadOnly",
			Expr:        "quern_shard_read_only > 0",
			For:         "15m",
			Page:        true,
			Summary:     "{{ $labels.instance }} has refused writes for 15 minutes, because an operator has made it read-only",
			Description: `Unless another store has replaced this one, run "quern cluster read-only off".`,
		},
	})

	GrainsPaused = alerting(Condition{
		Remedy: `If the pause is no longer needed, run "quern grain resume".`,
		Alert: Alert{
			Name:        "QuernGrainsPaused",
			Expr:        "quern_shard_paused > 0",
			For:         "1h",
			Summary:     "messages, reminders and tasks of {{ $labels.instance }} have been paused for an hour",
			Description: `If the pause is no longer needed, run "quern grain resume".`,
		},
	})

	BackupOld = alerting(Condition{
		Remedy: `Look for "backup" in the nodes' logs, or run "quern backup" to see the error. If backups take longer than --backup-every, raise ` +
			"it.",
		Limit: 2, // intervals
		Alert: Alert{
			Name:    "QuernBackupOld",
			Note:    "The age is infinite on a node that knows no backup.",
			Expr:    "min by (job, namespace) (quern_backup_age_seconds) > $limit * max by (job, namespace) (quern_backup_interval_seconds > 0)",
			For:     "15m",
			Summary: "{{ $labels.job }} has had no successful backup for two intervals",
			Description: `Look for "backup" in the nodes' logs, or run "quern backup" to see the error. If backups take longer than --backup-every, raise ` +
				"it.",
		},
	})

	NodeSick = alerting(Condition{
		Remedy: "Check the node's clock, and its connections to the store and to Consul. Its log has the errors.",
		Alert: Alert{
			Name:    "QuernNodeSick",
			Note:    "QuernStoreAway reports a node that cannot use the store.",
			Expr:    "quern_lease_sick == 1 unless quern_store_open == 0",
			For:     "1m",
			Summary: "{{ $labels.instance }} has a bad link, is much slower than its peers, or cannot acquire shards",
			Description: `The node leaves its shards to healthy nodes, if there are any, and returns by itself once it is repaired. "quern top" gives the ` +
				"cause and the remedy.",
		},
	})
	DiskSlow = NodeSick.variant(Condition{
		Remedy: "Repair or replace the disk that holds the node's data directory, or stop the other programs that use it.",
	})
	NodeSlow = NodeSick.variant(Condition{
		Remedy: "Check the node's network and its CPU quota, and stop the other programs that use its processors.",
	})
	NodeCutOff = NodeSick.variant(Condition{
		Remedy: linkRemedy,
	})
	NodeDenied = NodeSick.variant(Condition{
		Remedy: "Give the node's Consul token the permission that the error names.",
	})

	BackupLags = alerting(Condition{
		Remedy: "Check that the target (--backup-dir) is reachable and fast enough. At the start and after a gap, wait for the backup that is being " +
			"written.",
		Limit: 30, // seconds; more than a change of the shipping node explains
		Alert: Alert{
			Name:    "QuernBackupLags",
			Note:    "Only the node that ships the log knows the exact lag.",
			Expr:    "min by (job, namespace) (quern_backup_lag_seconds) > $limit",
			For:     "5m",
			Summary: "the recent writes of {{ $labels.job }} cannot be restored",
			Description: `"quern top" gives the reason. Check that the target (--backup-dir) is reachable and fast enough. At the start and after a gap, ` +
				"wait for the backup that is being written.",
		},
	})

	ClockOff = alerting(Condition{
		Remedy: "Correct the clock of the node or of the database.",
		Limit:  clock.MaxSkew.Seconds(),
		Alert: Alert{
			Name:        "QuernClockOff",
			Expr:        "abs(quern_lease_clock_ahead_seconds) > $limit",
			For:         "1m",
			Summary:     "the clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}",
			Description: "The node accepts no shards, and gives up all once it loses one. Correct its clock or the database server's clock.",
		},
	})

	StoredTimeAhead = alerting(Condition{
		Urgent: true,
		Remedy: "If the node's clock is behind, correct it. Otherwise a clock was ahead earlier: wait for ten times the lead, or export the keys " +
			`and import them into a new store with --allow-future-epoch. See "quern help clocks".`,
		Limit: 2 * clock.MaxSkew.Seconds(), // a shard can get that far ahead by moving between two nodes
		Alert: Alert{
			Name:    "QuernStoredTimeAhead",
			Expr:    "quern_shard_clock_ahead_seconds > $limit",
			For:     "1m",
			Page:    true,
			Summary: "the time of grains on {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of its clock",
			Description: `If the node's clock is behind, correct it. Otherwise a clock was ahead earlier, and reminders run early. "quern help clocks" ` +
				"describes the way back.",
		},
	})

	CertificateEnds = alerting(Condition{
		Remedy: "Replace the file. The node reloads it without a restart.",
		Limit:  7 * 86400, // seconds
		Share:  0.25,      // of the certificate's lifetime
		Alert: Alert{
			Name:        "QuernCertificateEnds",
			Note:        "For a short-lived certificate, the alert fires only in the last quarter of its lifetime.",
			Expr:        "quern_tls_remaining_seconds < $limit unless quern_tls_remaining_seconds >= quern_tls_lifetime_seconds * $share",
			Summary:     "{{ $labels.file }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}",
			Description: "Replace the file; the node reloads it without a restart.",
		},
	})

	AccessEnds = alerting(Condition{
		Remedy: "Give that user a later expiry date or a new token in the access file.",
		Limit:  7 * 86400, // seconds
		Alert: Alert{
			Name:        "QuernAccessEnds",
			Expr:        "quern_access_remaining_seconds < $limit",
			Summary:     "the access of {{ $labels.user }} expires in {{ $value | humanizeDuration }}",
			Description: "In the access file, give the user a later expiry date or a new token.",
		},
	})

	AccessFileRefused = alerting(Condition{
		Remedy: `The log has the error. "quern access check FILE" checks a corrected file.`,
		Alert: Alert{
			Name:        "QuernAccessFileRefused",
			Expr:        "quern_access_file_refused > 0",
			Summary:     "the access file of {{ $labels.instance }} is invalid",
			Description: `The previous version remains in effect. "quern access check FILE" shows the error.`,
		},
	})
)

// The conditions that only have findings.
var (
	AccessDiffers = &Condition{
		Remedy: "Give all nodes the same access file.",
	}
	BackupsFail = &Condition{
		Remedy: "Check the target (--backup-dir) and its credentials, unless the store is damaged. " +
			"If another process is writing a backup, wait for it. If that process is frozen, resume it or stop it. Existing backups are not affected.",
	}
	BackupDamaged = &Condition{
		Remedy: `New backups do not share the file. Check the target's disk, and the earlier backups with "quern restore --dry-run".`,
	}
	DamageRepaired = &Condition{
		Remedy: "Nothing is lost. Check the disk, and that no other program changes the data directory.",
	}
	ContinuousBackupFails = &Condition{
		Remedy: "Check the target (--backup-dir) and its credentials. The node keeps trying, and calls are not affected.",
	}
	FreeSpaceUnknown = &Condition{
		Remedy: "Monitor the disk by other means, or move the data directory to another file system.",
	}
	KindMissing = &Condition{
		Remedy: "Run a binary that includes this kind on every node.",
	}
	MessageLoop = &Condition{
		Remedy: `Check the period of the grain's reminder. "quern grain pause" stops all messages, and "quern grain drop" deletes one.`,
	}
	MoveFailed = &Condition{
		Remedy: "The move is retried automatically.",
	}
	NodeOutsideCluster = &Condition{
		Urgent: true,
		Remedy: "Bring back the store, and the node rejoins. If it does not, check Consul.",
	}
	PassStuck = &Condition{
		Remedy: `Correct the grain or the program. The node tries again every minute, and "quern grain kinds" shows which indexes cannot be queried ` +
			"until then.",
	}
	PeerUnreachable = &Condition{
		Urgent: true,
		Remedy: "Check the network between the two nodes, and the load on the node that is not responding.",
	}
	LinkBad = &Condition{
		Remedy: linkRemedy,
	}
	GrainOftenHeld = &Condition{
		Remedy: "Make that grain the home of its transactions, or give the keys of a transaction the same tag, as in {acme}:stock. Handlers of 10 ms or more also cause holds.",
		Share:  0.3, // of the time
	}
	ManyGrainsHeld = &Condition{
		Remedy: "Give the keys of a transaction the same tag, as in {acme}:stock.",
		Limit:  2,   // held grains, on average
		Share:  0.1, // of the operations in progress
	}
	PlacementDiffers = &Condition{
		Remedy: "Start all nodes with the same --placement.",
	}
	ZoneMissing = &Condition{
		Remedy: "Start each node with its --zone.",
	}
	ZoneHasMajority = &Condition{
		Remedy: "Keep a ready node in each of three zones. The votes then spread by themselves.",
	}
	PostgresConnections = &Condition{
		Remedy: "Raise max_connections or the CONNECTION LIMIT, or lower pool_max_conns in the URL of every node. Without a free connection, calls wait and nodes cannot start.",
	}
	PostgresCheckOff = &Condition{
		Remedy: "See the requirements for PostgreSQL in the manual.",
	}
	ReplicaCheckOff = &Condition{
		Remedy: `See "quern help replication".`,
	}
	SettingsRefused = &Condition{
		Urgent: true,
		Remedy: "Correct the node's settings and restart it.",
	}
	StoreNotCreated = &Condition{
		Urgent: true,
		Remedy: "Start three nodes with the same cluster name, and check that each can reach Consul.",
	}
)

// The conditions that are reported by marking a log record.
var (
	AccessUnenforced = &Condition{
		Remedy: "Give every node an access file that has 'enforce: true'.",
	}
	BackupGap = &Condition{
		Remedy: `The node closes the gap with a new backup. "quern restore --dry-run" shows which times can be restored.`,
	}
	CertificateFilesInvalid = &Condition{
		Remedy: "Correct the files. Until then, an authority that you meant to remove may still be trusted, and the node cannot restart.",
	}
	ClockUnmeasured = &Condition{
		Remedy: "Check that the node can reach the store, or a majority of the replicas. A node accepts no shards before its first measurement.",
	}
	ConsulDenied = &Condition{
		Remedy: "Give the node's Consul token the permission that the error names.",
	}
	ConsulSlow = &Condition{
		Remedy: "Check the disks of Consul's servers. Until they are quick again, a new node gets no shards, and a takeover can take a minute.",
	}
	SecondConsul = &Condition{
		Urgent: true,
		Remedy: `Compare "consul operator raft list-peers" on the machines of all nodes, and stop the Consul servers or the nodes that should not be in use. ` +
			`Until then, calls pause often, and the store confirms this node's reads. See "Change Consul" in the manual. ` +
			"The usual causes are an old server that still runs, a server that was bootstrapped twice, and two clusters that share one PostgreSQL schema.",
	}
	DataMismatch = &Condition{
		Remedy: `Correct the program, or repair the data. "Change your types" in the manual has the rules.`,
	}
	ExecutableUnreadable = &Condition{
		Remedy: "Let the node's user read the executable.",
	}
	FiltersOff = &Condition{
		Remedy: `Give the node more memory and a larger --memory-budget, or shorten --idempotency-retention. See "Sizing" in the manual.`,
	}
	IndexChanged = &Condition{
		Remedy: "Queries can miss grains while some nodes have the old function. Finish the rollout, and then restart this node, which builds the " +
			"index again after each move until then. To avoid this, give a changed index a new name.",
	}
	ListenerFailed = &Condition{
		Remedy: "Restart the node.",
	}
	PlaintextFallback = &Condition{
		Remedy: "Give that node a valid certificate, and then restart the nodes without --allow-plaintext.",
	}
	PurgeNotRepeated = &Condition{
		Remedy: "Run the version of the program that has stored the grain.",
	}
	QueryMethodWaits = &Condition{
		Remedy: "Remove the cause that the error names. Until then, the watchers keep their last reply.",
	}
	QueryVersionUnknown = &Condition{
		Remedy: "Build the program with this release of Quern. Declare the kind in it, or give its state type the method QuernVersion.",
	}
	RecordDamaged = &Condition{
		Remedy: "The store has a record that this release cannot read. If a later release wrote it, upgrade the node. Otherwise restore a backup, " +
			"and report a bug.",
	}
	TokenFileInvalid = &Condition{
		Remedy: "Put a valid token in the file before the previous token expires or the node restarts.",
	}
	TypesAccepted = &Condition{
		Remedy: "Remove --accept-types before the next deployment, or its changes will be accepted too.",
	}
	TypesNotRechecked = &Condition{
		Remedy: "This build has passed the check before. To repeat the check, restart the node once the store is reachable.",
	}
	TypesTooLarge = &Condition{
		Remedy: "Store smaller types, or check each change with grainstest.CheckTypes.",
	}
	TypesUnchecked = &Condition{
		Remedy: "Restart the node without --accept-types once the store is reachable.",
	}
	WindowsFull = &Condition{
		Remedy: "Raise --memory-budget, or watch fewer or smaller queries. Until then, some watchers get a reply only about once a second.",
	}
	DroppedLog = &Condition{
		Remedy: "Repair whatever reads the node's log, such as a log collector, or the disk of its log file.",
	}
	DroppedSpans = &Condition{
		Remedy: "Repair the collector of traces, or record fewer of them with OTEL_TRACES_SAMPLER.",
	}
	DroppedEvidence = &Condition{
		Remedy: "Repair the node's local disk. Until then, a handler that crashes the process is only delayed, and not stopped.",
	}
)

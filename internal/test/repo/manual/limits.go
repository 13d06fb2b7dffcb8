package manual

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// A bound is a limit that users can reach, with the constant that defines it.
type bound struct {
	of, folder, name string
	unit             func(int64) string
	beyond           string
}

// limitSections lists the bounds by subject.
var limitSections = []struct {
	title  string
	bounds []bound
}{
	{"Calls and states", []bound{
		{"key", "keyspace", "MaxKeyBytes", size, "`INVALID_KEY`"},
		{"state of a grain of your own kind", "grains", "MaxStateBytes", size, "`LIMIT`"},
		{"request", "server", "defaultMaxMessageBytes", size, "`LIMIT`"},
		{"reply to a read of your own kind", "grains", "maxReadBytes", size, "`LIMIT`"},
		{"reply to a write of your own kind", "grains", "MaxReplyBytes", size, "`LIMIT`"},
		{"refusal, including its text and details", "grains", "maxRefusalBytes", size, "`HANDLER_FAILED`"},
		{"time of an ordinary handler", "actors/internal/isolation/hangs", "AbandonAfter", duration, "[it is abandoned](grains.md#handlers-that-hang)"},
		{"time of a slow handler", "internal/kind", "SlowLimit", duration, "its context ends"},
		{"calls that wait for one grain's slow handler or hold", "actors", "slowQueue", count, "`OVERLOADED`"},
		{"idempotency key", "actors/internal/record", "MaxIdempotencyKeyBytes", size, "`INVALID_FIELD`"},
		{"time for which an idempotency key is remembered (`--idempotency-retention`)", "actors", "defaultRetention", duration, "a retry is applied again"},
		{"metadata of a call", "internal/wire/callinfo", "MaxMetaBytes", size, "`LIMIT`"},
		{"entries in the metadata of a call", "internal/wire/callinfo", "MaxMetaEntries", count, "`LIMIT`"},
		{"name of a user", "internal/wire/callinfo", "MaxUserBytes", size, "`LIMIT`"},
		{"name of a kind", "grains", "maxNameBytes", size, "the node does not start"},
		{"calls in one [batch over HTTP](http.md#batches)", "internal/wire", "MaxHTTPCalls", count, "`LIMIT`"},
	}},
	{"Transactions", []bound{
		{"all requests of a transaction", "grains", "MaxTransactionBytes", size, "`LIMIT`"},
		{"all its replies", "actors", "maxReplyBytes", size, "`LIMIT`"},
		{"its conditions, or its operations", "grains", "MaxTransactionSteps", count, "`INVALID_FIELD`"},
		{"its new states, entries and messages in the home, or in one [held](transactions.md#when-grains-are-held) grain", "actors", "maxEffectBytes", size, "`LIMIT`"},
		{"time to get its grains, unless the deadline is earlier", "actors", "transactionLimit", duration, "`OVERLOADED`"},
	}},
	{"Collections and queries", []bound{
		{"key of a table's entry", "internal/kind", "MaxEntryKey", size, "`LIMIT`"},
		{"value in a table or a feed", "internal/kind", "MaxEntryValue", size, "`LIMIT`"},
		{"total size of the entries that one turn writes", "internal/kind", "MaxWritten", size, "`LIMIT`"},
		{"[indexes](../guide/queries.md) of one kind", "grains", "MaxIndexes", count, "the node does not start"},
		{"index values of one grain", "grains", "MaxIndexValues", count, "`LIMIT`"},
		{"conditions of one query", "actors/internal/query", "maxConditions", count, "`INVALID_FIELD`"},
		{"values of a condition with `in`", "internal/kind", "MaxSetValues", count, "`LIMIT`"},
		{"groups in one [total](queries.md#totals)", "actors/internal/query", "maxGroups", count, "`LIMIT`"},
		{"time of a query method", "internal/kind", "QueryLimit", duration, "`DEADLINE_EXCEEDED`"},
		{"queries and reads in one run of a query method", "actors/internal/live", "maxRunReads", count, "`LIMIT`"},
		{"rows and groups in one run of a query method", "actors/internal/live", "maxRunRows", count, "`LIMIT`"},
	}},
	{"Messages and subscriptions", []bound{
		{"total size of the messages that one turn sends", "grains", "MaxSentBytes", size, "`HANDLER_FAILED`"},
		{"waiting messages that one grain has sent", "actors", "mailLimit", count, "a call gets `OVERLOADED`; the turn of a message has [other limits](messages.md#backpressure)"},
		{"total size of a grain's waiting messages", "actors", "mailBytes", size, "a call gets `OVERLOADED`; the turn of a message has [other limits](messages.md#backpressure)"},
		{"[reminders and other scheduled messages](messages.md#many-reminders) of one grain", "actors", "scheduledLimit", count, "`OVERLOADED`"},
		{"total size of a grain's scheduled messages", "actors", "scheduledBytes", size, "`OVERLOADED`"},
		{"name of a message", "grains", "MaxMessageName", size, "`HANDLER_FAILED`"},
		{"messages that one call retries or drops", "internal/node/contents", "maxMessages", count, "`INVALID_FIELD`"},
		{"entries on their way to one subscriber of a feed", "actors", "defaultWindow", count, "later entries wait in the feed"},
		{"times that a subscriber leaves and returns while earlier entries wait for it", "internal/kind/fanout", "MaxGaps", count, "`LIMIT`"},
	}},
	{"Tasks", []bound{
		{"[open tasks](background.md#operate-tasks) with a name, at one grain", "actors", "scheduledLimit", count, "`OVERLOADED`, and then `LIMIT`"},
		{"total size of those tasks", "actors", "scheduledBytes", size, "`OVERLOADED`, and then `LIMIT`"},
		{"time of an attempt since its last write, unless `grains.Timeout` sets a total", "grains", "DefaultTaskTimeout", duration, "the attempt fails, and the next one has twice the time"},
		{"that time after repeated timeouts", "grains", "MaxIdleTimeout", duration, "the attempt fails"},
		{"reply of a task", "grains", "MaxTaskReplyBytes", size, "the task ends with `LIMIT`"},
		{"replies and times that a task or a slow handler stores for [later runs](background.md#later-runs)", "grains", "maxObservedBytes", size, "further ones are not replayed"},
		{"record of such a run's writes and replies; about 70 bytes for a write with a short key", "grains", "maxLogBytes", size, "a later run may omit the further writes"},
		{"memory budget for each running task, or slow handler of a message, by default", "actors", "slotBytes", size, "[further ones wait](background.md#slots)"},
		{"attempts of one task, including those that return `Later`", "actors", "maxAttempts", count, "the task ends with `LIMIT`"},
	}},
	{"Workflows", []bound{
		{"request of a run, or value of a signal", "workflow", "maxValueBytes", size, "`TOO_LARGE`"},
		{"request or result of an operation, or result of a run", "workflow", "maxValueBytes", size, "it fails with `LIMIT`"},
		{"operations and branches of one round of `Again`, or of one undo function", "workflow", "maxOperations", count, "the run is blocked, but can be canceled"},
		{"results of one round", "workflow", "maxResultBytes", size, "the run is blocked at its next operation"},
		{"full name of an operation", "workflow", "maxPathBytes", size, "the run is blocked"},
		{"progress of a run", "workflow", "maxProgressBytes", size, "the run is blocked"},
		{"unread signals of a run", "workflow", "maxSignals", count, "`FULL`"},
		{"running steps and calls of a run", "workflow", "maxTasks", count, "further ones wait"},
		{"total size of their requests", "workflow", "maxTaskBytes", size, "further ones wait"},
		{"jobs and children of a run that `Erase` purges before its reply", "workflow", "eraseBatch", count, "the run is aborted at once, and purged after the reply"},
	}},
	{"Queues", []bound{
		{"request of a job", "workflow", "maxValueBytes", size, "`TOO_LARGE`"},
		{"request of a job that workers take", "workflow", "jobWorkerBytes", size, "`TOO_LARGE`"},
		{"result of a job", "workflow", "maxValueBytes", size, "the job fails with `LIMIT`"},
		{"ID or group of a job", "workflow", "jobNameBytes", size, "`TOO_LARGE`"},
		{"tag of a job", "workflow", "jobTagBytes", size, "`TOO_LARGE`"},
		{"`Max` of a `Take`, whose reply has at most 64 KiB", "workflow", "leasesPerTake", count, "`INVALID`"},
		{"`Wait` of a `Take`", "workflow", "leaseWait", duration, "`INVALID`"},
		{"running attempts of one queue's Go function; fewer with over 500 bytes of metadata each", "workflow", "jobTasks", count, "further jobs wait"},
	}},
	{"Watchers and followers", []bound{
		{"followers and watchers of your own kinds per node (`--max-followers`); fewer below 2 GiB of memory", "actors", "defaultFollowerLimit", count, "`TOO_MANY_FOLLOWERS`"},
		{"watches and feeds of one JavaScript client", "server/internal/web", "maxViews", count, "`LIMIT`"},
		{"watches and feeds of one user, or other [client from the web](web.md), per node", "server/internal/admit", "maxClientWatches", count, "`TOO_MANY_FOLLOWERS`"},
		{"request of a watched method", "actors/internal/live", "MaxRequestBytes", size, "`LIMIT`"},
		{"followers and watchers per connection of a Go client", "server/internal/stream", "streamPolls", count, "`TOO_MANY_FOLLOWERS`"},
		{"followers and watchers per node that use unary calls", "server/internal/admit", "unaryPolls", count, "`TOO_MANY_FOLLOWERS`"},
		{"watches over HTTP or gRPC at a node's own ports", "server", "defaultMaxWatches", count, "`OVERLOADED`"},
		{"watches over HTTP or gRPC per connection", "server", "defaultWatchesPerConn", count, "`OVERLOADED`"},
	}},
	{"Counters, map entries and locks", []bound{
		{"value of a map entry", "grains", "MaxValueBytes", size, "`LIMIT`"},
		{"keys in one `AddMany`", "handles", "MaxManyKeys", count, "`INVALID_FIELD`"},
		{"time to live of a counter or an entry", "grains", "MaxTTL", duration, "`INVALID_FIELD`"},
		{"lease or wait time of a lock", "grains", "MaxLease", duration, "`INVALID_FIELD`"},
		{"holders per lock", "grains", "MaxLockHolders", count, "the next owner waits"},
		{"waiters per lock", "grains", "MaxLockWaiters", count, "`OVERLOADED`"},
		{"locks that guard writes of a key within 7 days", "actors/internal/record", "MaxMarks", count, "`OVERLOADED`"},
		{"other locks that guard reads of a key within a day", "actors/internal/record", "MaxMarks", count, "`OVERLOADED`"},
		{"watches per key", "actors", "defaultWatchersPerKey", count, "`OVERLOADED`"},
		{"watches per shard", "actors", "defaultWatchersPerShard", count, "`OVERLOADED`"},
	}},
	{"Nodes and connections", []bound{
		{"calls in flight per node", "server", "defaultMaxInFlight", count, "`OVERLOADED`"},
		{"calls in flight per connection", "server", "defaultMaxStreams", count, "the client waits"},
		{"calls in flight per connection that have large replies, or go to your kinds; a batch counts as at most 16", "server/internal/stream", "streamReplies", count, "the client waits"},
		{"calls waiting for locks or changes per node", "server/internal/admit", "waitingLimit", count, "`OVERLOADED`"},
		{"waiting and slow calls of one Go client in one shard", "client", "maxWaits", count, "[the client waits](counters.md#locks)"},
		{"queued calls per shard", "actors", "defaultQueueLimit", count, "`OVERLOADED`"},
		{"Go client sessions per shard", "actors", "sessionLimit", count, "`OVERLOADED`"},
		{"frames without a call that a Go client sends per second", "server/internal/stream", "emptyPerSecond", count, "the client is throttled"},
		{"connections per listener", "server", "defaultMaxConns", count, "new connections are closed"},
		{"configuration, access, token or certificate file", "internal/text/textfile", "MaxFileBytes", size, "the file is refused"},
		{"rights of all users in an access file", "internal/security/access", "maxRights", count, "the file is refused"},
		{"one key's line in an import file", "internal/transfer/keyfile", "maxObject", size, "the file is refused"},
		{"time to send a request's headers", "server", "defaultHandshakeTimeout", duration, "the connection is closed"},
		{"time to send an HTTP request's body", "server", "defaultReadTimeout", duration, "the connection is closed"},
		{"time to send a body to the port `--web`", "internal/command/serving", "webReadTimeout", duration, "the connection is closed"},
		{"time that a client leaves replies unread", "server", "defaultWriteTimeout", duration, "the connection is closed"},
	}},
}

// limitTable returns a section for each subject, with its limits and the effect of exceeding each.
func limitTable(s *source) (string, error) {
	sections := make([]string, 0, len(limitSections))
	for _, section := range limitSections {
		rows := [][]string{{"", "limit", "if exceeded"}}
		for _, b := range section.bounds {
			n, err := s.number(b.folder, b.name)
			if err != nil {
				return "", err
			}
			rows = append(rows, []string{b.of, b.unit(n), b.beyond})
		}
		sections = append(sections, "## "+section.title+"\n\n"+table(rows...))
	}
	return strings.Join(sections, "\n"), nil
}

// size formats a number of bytes.
func size(n int64) string {
	switch {
	case n >= 1<<20 && n%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", n>>20)
	case n >= 1<<10 && n%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", n>>10)
	default:
		return fmt.Sprintf("%d bytes", n)
	}
}

// count formats a number with thousands separators.
func count(n int64) string {
	if n < 1000 {
		return strconv.FormatInt(n, 10)
	}
	return fmt.Sprintf("%s,%03d", count(n/1000), n%1000)
}

// duration formats a number of nanoseconds in days or hours if it is a whole number of days or
// hours, and in seconds otherwise.
func duration(n int64) string {
	const day = 24 * time.Hour
	switch d := time.Duration(n); {
	case d > day && d%day == 0:
		return count(int64(d/day)) + " days"
	case d > time.Hour && d%time.Hour == 0:
		return fmt.Sprintf("%d hours", d/time.Hour)
	default:
		return fmt.Sprintf("%g s", d.Seconds())
	}
}

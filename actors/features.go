package actors

import "github.com/quern-io/quern/internal/kind"

// featureManyResults lets a grain keep results for more idempotency keys than earlier releases can
// load.
const featureManyResults = "many-results"

// FeatureCollections covers the records of tables and feeds, and the kind.EntriesMark in the state of a
// grain that has entries.
const FeatureCollections = "collections"

// featureBackground covers the messages that are tasks or periodic reminders, and the task queue.
const featureBackground = "background-work"

// featureSubscriptions covers the heads of feeds that have subscribers, and the messages of package
// fanout.
const featureSubscriptions = "subscriptions"

// featureManyReminders lets a grain keep more scheduled messages than mailLimit and mailBytes allow.
// Earlier releases can read them, but walk all of them in each turn, and count them as a backlog.
const featureManyReminders = "many-reminders"

// featureRequesters covers the messages of a hold that have their own user, metadata and trace context.
const featureRequesters = "requesters"

// featureVersions covers the stored requests and replies that have a tag; see kind.AppendVersion.
const featureVersions = "request-versions"

// featurePurges covers erased results, and the mark of a purge.
const featurePurges = "purges"

// mayStore returns a retryable error if the cluster cannot store a request or a reply of a version yet.
func (r *Runtime) mayStore(version uint32) error {
	if version <= 1 {
		return nil
	}
	return r.cfg.UseFeature(featureVersions)
}

// featureIndexes covers the entries of indexes, the headers in the states that list them, and times in keys.
const featureIndexes = "indexes"

// featureTransactions covers holds and decisions, and the requests that concern them.
const featureTransactions = "transactions"

// featureJoints covers the joint commits of a store that has a separate form for them; see storage.Info.
const featureJoints = "joint-commits"

// featureJobOptions covers the fields of jobs that package workflow has tagged with it; see grains/features.go.
const featureJobOptions = "job-options"

// featureStrictRuns covers the runs of package workflow that keep the rules of the setting Strict. It is never recorded,
// because the program of an earlier release was written for the other rules, and may return.
const featureStrictRuns = "strict-runs"

// FeatureLargeLocks covers the fragments of locks, and the stragglers of sessions. It is recorded only for the fragments
// of holders, because an earlier release can continue without the waiters.
const FeatureLargeLocks = "large-locks"

// Features returns the names of the features, which are forms of stored data that earlier releases
// cannot handle. The runtime calls Config.UseFeature before it writes data in such a form; see
// docs/adr/0037-features.md. Never remove a name: once a cluster has recorded a feature, it
// rejects nodes that lack it.
func Features() []string {
	return []string{
		featureManyResults, FeatureCollections, featureBackground, featureSubscriptions, featureManyReminders, featureVersions, featureIndexes,
		featurePurges, featureTransactions, featureJoints, featureRequesters, featureJobOptions, featureStrictRuns, FeatureLargeLocks,
		kind.FeatureTokens,
	}
}

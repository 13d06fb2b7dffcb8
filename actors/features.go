package actors

// featureManyResults lets a grain keep more results of idempotency keys than earlier releases load.
const featureManyResults = "many-results"

// FeatureCollections covers the records of tables and feeds, and the mark on the states of their
// grains.
const FeatureCollections = "collections"

// Features returns the names of the stored forms that earlier releases cannot handle. The runtime
// calls Config.UseFeature before it writes data in such a form; see docs/adr/0037-features.md.
// Never remove a name, because a cluster that has recorded a feature rejects nodes that lack the
// feature.
func Features() []string {
	return []string{featureManyResults, FeatureCollections}
}

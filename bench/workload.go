package bench

import (
	"maps"
	"slices"
)

// workload describes the operations of a load, and their keys.
type workload struct {
	// help is a one-line description.
	help string
	// keys is the default number of keys.
	keys int
	// pipeline is the default number of operations in a round. Zero means 1.
	pipeline int
	// oneKey means that the workload has only one key, and checks that no value is returned twice.
	oneKey bool
	// fresh makes the workload use a new key for each operation.
	fresh bool
	// prefill gives a value to every empty key before the load starts.
	prefill bool
	// columns makes the keys of a round distinct.
	columns bool
	// entries is the operation on map entries, or noEntries for other kinds.
	entries entryWork
	// locks makes each operation acquire and release a lock.
	locks bool
	// grains makes the workload use a user-defined kind instead of counters.
	grains bool
	// flight creates an operation for a worker's rounds. The field is nil for lock workloads.
	flight func(w *worker) *flight
}

const (
	defaultKeys    = 10_000
	defaultFresh   = 1_000_000
	defaultColumns = 1_000
	// mixedReads is the share of reads in counter-mixed, in units of 1/256. That share is about 90
	// %.
	mixedReads = 230
)

var workloads = map[string]*workload{
	"counter-add":     {help: "adds 1 to a key", keys: defaultKeys, flight: add(checkAdd)},
	"counter-get":     {help: "reads a key whose value is known", keys: defaultKeys, prefill: true, flight: get(checkKnown)},
	"counter-mixed":   {help: "90 % reads, 10 % adds", keys: defaultKeys, flight: mixed},
	"counter-hot":     {help: "adds 1 to a single key that all workers share", keys: 1, oneKey: true, flight: add(checkHot)},
	"counter-columns": {help: "adds 1 to many distinct keys in one call", keys: defaultKeys, pipeline: defaultColumns, columns: true, flight: add(checkAdd)},
	"grain":           {help: "adds 1 to a grain of a user-defined kind", keys: defaultKeys, grains: true, flight: addGrain},
	"lock-contended":  {help: "acquires and releases a single lock that all workers contend for", keys: 1, locks: true},
	"lock-cycle":      {help: "acquires and releases a lock", keys: defaultKeys, locks: true},
	"map-get":         {help: "reads a map entry whose value is known", keys: defaultKeys, entries: getEntries, flight: getEntry},
	"map-put":         {help: "sets a map entry to a new value", keys: defaultKeys, entries: putEntries, flight: putEntry},
	"spawn":           {help: "adds 1 to a new key each time", keys: defaultFresh, fresh: true, flight: add(checkFirst)},
}

// Workloads returns the names of all workloads in alphabetical order.
func Workloads() []string { return slices.Sorted(maps.Keys(workloads)) }

// Describe returns a one-line description of a workload, or "" if the name is unknown.
func Describe(name string) string {
	if w, ok := workloads[name]; ok {
		return w.help
	}
	return ""
}

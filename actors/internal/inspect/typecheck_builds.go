package inspect

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/values/shape"
	"github.com/quern-io/quern/storage"
)

// Equal shapes do not tell a restart or a rollback from a new release, in which a marshaler may have changed,
// or a removed field may have returned with another meaning. The store therefore also records the builds that
// have passed the check.

// buildRecord is stored among the shapes. Release 0.4.0 takes it for the shape of a kind without a name.
type buildRecord struct {
	Build string `json:"build"`
	// Unreadable lists the places, with their kinds, in whose sample the build could not read a value.
	Unreadable []string `json:"unreadable,omitempty"`
}

func (b buildRecord) record(at int64) storage.Record {
	value, _ := json.Marshal(b) //nolint:errchkjson // it has only strings
	return storage.Record{Key: record.ShapeKey(at, record.BuildName), Value: value}
}

// buildID identifies a build: an executable, and the kinds with which it runs.
func buildID(executable string, program []shape.Kind) string {
	hash := sha256.New()
	hash.Write([]byte(executable))
	for _, k := range program {
		text, _ := json.Marshal(k) //nolint:errchkjson // it has only strings and numbers
		fmt.Fprintf(hash, "%s %s\n", text, k.Source)
	}
	return fmt.Sprintf("%.16x", hash.Sum(nil))
}

// Build identifies the node's program. It returns "" unless CheckTypes has been told of the executable.
func (ins *Inspector) Build() string {
	if build := ins.build.Load(); build != nil {
		return *build
	}
	return ""
}

// recordedTypes is the content of record.TableShape in all shards.
type recordedTypes struct {
	history shape.History
	builds  map[string]bool
	// unreadable is buildRecord.Unreadable of the latest build.
	unreadable []string
	// latest is the time of the latest record.
	latest int64
	// malformed describes the records that cannot be decoded and are not older than the latest build.
	malformed error
}

// readTypes reads the recorded types. If some shards cannot be read, it returns an error and the types of the others.
func (ins *Inspector) readTypes(ctx context.Context) (recordedTypes, error) {
	var mu sync.Mutex
	found := make(map[string]storage.Record) // two nodes may use the same key in different shards
	keys := record.Range{From: []byte{record.TableShape}, To: []byte{record.TableShape + 1}}
	err := ins.searchShards(ctx, func(ctx context.Context, shard uint32) error {
		return ins.eachRecord(ctx, shard, keys, firstRecords, func(stored storage.Record) error {
			mu.Lock()
			defer mu.Unlock()
			found[string(stored.Key)+string(stored.Value)] = stored
			return nil
		})
	})
	types := recordedTypes{builds: make(map[string]bool)}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		types.add(found[id])
	}
	return types, err
}

// add adds the next record.
func (t *recordedTypes) add(stored storage.Record) {
	t.latest = max(t.latest, record.ShapeTime(stored.Key))
	var either struct {
		shape.Kind
		buildRecord
	}
	err := json.Unmarshal(stored.Value, &either)
	switch {
	case err != nil:
		t.malformed = errors.Join(t.malformed, fmt.Errorf("the recorded types under the key %q are malformed: %w", stored.Key, err))
	case either.Build != "":
		t.builds[either.Build] = true
		t.unreadable = either.Unreadable
		t.malformed = nil // the build was accepted in spite of them
	default:
		t.history = append(t.history, either.Kind)
	}
}

// Unrecorded holds the records that a type check has left for the shards to store. Its methods may be called
// concurrently.
type Unrecorded struct {
	records atomic.Pointer[[]storage.Record]
	mark    atomic.Pointer[storage.Record]
}

// Take removes and returns the records that any one shard must store, or returns nil.
func (u *Unrecorded) Take() *[]storage.Record {
	if u.records.Load() == nil { // every commit asks, so avoid the write
		return nil
	}
	return u.records.Swap(nil)
}

// Put leaves records to the next shard that calls Take.
func (u *Unrecorded) Put(records *[]storage.Record) { u.records.Store(records) }

// Mark returns the record that every shard must store, or nil. If a store has several servers, each shard
// names the build of its latest owner, so that a node can find its build while any one server is down.
func (u *Unrecorded) Mark() *storage.Record { return u.mark.Load() }

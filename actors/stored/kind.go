// Package stored interprets the records of single grains outside the runtime: in a store, in a backup, and in
// the commits of a log. It is part of Quern's engine; programs do not import it.
//
// The records of a grain are its state, the heads of its collections, and their entries. Its pending messages
// are only listed, and its stored results and guards are no business of this package.
//
// The tests are in internal/node (history_test.go, putback*_test.go) and actors/stored_test.go.
package stored

import (
	"bytes"
	"context"
	"log/slog"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// Kinds are the kinds of a node.
type Kinds struct {
	Node   string // for error messages
	All    []kind.Kind
	Shards uint32
	Log    *slog.Logger
}

// Kind reads the grains of one kind. Its methods may be called concurrently.
type Kind struct {
	kind   catalog.Kind
	all    *catalog.Catalog
	shards uint32
	log    *slog.Logger
	// These are the prefixes of the keys of the kind's records.
	states, heads, entries, purges []byte
}

// Find returns the kind that has a name or an alias. It fails with UNKNOWN_KIND, or with INVALID_FIELD for a
// built-in kind other than counters and map entries.
func (ks Kinds) Find(name string) (*Kind, error) {
	all, err := catalog.New(ks.Node, ks.All)
	if err != nil {
		return nil, err
	}
	k, err := all.Find(name)
	if err != nil {
		return nil, err
	}
	if !k.UserCode && name != handles.KindCounter && name != handles.KindMap {
		return nil, failure.New(failure.InvalidField, "the kind %s has no history; only counters, map entries and your own kinds do", name)
	}
	return &Kind{
		kind: k, all: &all, shards: ks.Shards, log: ks.Log,
		states:  record.AppendKindPrefix(nil, record.TableState, k.Name()),
		heads:   record.AppendKindPrefix(nil, record.TableHeads, k.Name()),
		entries: record.AppendKindPrefix(nil, record.TableEntry, k.Name()),
		purges:  record.PurgeMark(k.Name(), ""),
	}, nil
}

// Shard returns the shard of a grain.
func (k *Kind) Shard(key string) uint32 { return keyspace.Shard(key, k.shards) }

// Role says what a record is to its grain.
type Role uint8

// The roles of records. A commit that changes a grain has its State, its Heads or both. The commit that
// purges a grain also has a record with the role Purge.
const (
	None Role = iota
	State
	Heads
	Entry
	Purge
)

// Owner returns the grain of this kind to which a record of a commit belongs. The key shares memory with
// the record.
func (k *Kind) Owner(r *storage.Record) (key []byte, _ Role) {
	if key, ok := bytes.CutPrefix(r.Key, k.states); ok {
		return key, State
	}
	if key, ok := bytes.CutPrefix(r.Key, k.heads); ok {
		return key, Heads
	}
	if key, ok := bytes.CutPrefix(r.Key, k.purges); ok && !r.Delete {
		return key, Purge
	}
	if rest, ok := bytes.CutPrefix(r.Key, k.entries); ok {
		key, _, _ := record.CutName(rest)
		return key, Entry
	}
	return nil, None
}

// content returns the part of a record with the role State or Heads that handlers can tell from another.
// It leaves out the grain's index entries and its hold.
func (k *Kind) content(role Role, value []byte) []byte {
	if role != State {
		return value
	}
	state := record.WithoutHeader(value)
	if k.kind.UserCode {
		state, _ = kind.CutMark(state)
	}
	return state
}

func valueOf(r *storage.Record) []byte {
	if r.Delete {
		return nil
	}
	return r.Value
}

// Digest returns a number that differs between two records with the role State or Heads if they describe
// different grains. It is never 0.
func (k *Kind) Digest(role Role, r *storage.Record) uint64 {
	return xxhash.Sum64(k.content(role, valueOf(r))) | 1
}

// Grain is a grain without its entries. A copy shares memory with the original, but neither changes the other.
type Grain struct {
	state, heads []byte
	// held is set if the record of the state had a hold when it was read.
	held bool
	// purgePending is set while a purge that a restore has left out has yet to be repeated.
	purgePending bool
}

// Read reads a grain. It returns the reader's error.
func (k *Kind) Read(ctx context.Context, from storage.Reader, key string) (Grain, error) {
	name := k.kind.Name()
	keys := [][]byte{
		record.AppendStateKey(nil, name, key), record.AppendHeadsKey(nil, name, key), record.RepeatMark(record.PurgeMark(name, key)),
	}
	var g Grain
	err := from.Read(ctx, k.Shard(key), keys, func(i int, value []byte) {
		switch i {
		case 0:
			g.state = bytes.Clone(k.content(State, value))
			g.held = record.HasHold(value)
		case 1:
			g.heads = bytes.Clone(value)
		default:
			g.purgePending = true
		}
	})
	return g, err
}

// Apply gives a grain one of its records, and reports whether that changes the grain.
func (k *Kind) Apply(g *Grain, role Role, r *storage.Record) (changed bool) {
	var field *[]byte
	switch role {
	case State:
		field = &g.state
	case Heads:
		field = &g.heads
	case Purge:
		g.purgePending = false
		return true
	default:
		return false
	}
	content := k.content(role, valueOf(r))
	if bytes.Equal(*field, content) {
		return false
	}
	*field = bytes.Clone(content)
	return true
}

// Size returns the number of bytes that g keeps in memory.
func (g Grain) Size() int { return len(g.state) + len(g.heads) }

// PurgePending reports whether g was purged in the store from which this one was restored. Nobody may see such a grain.
func (g Grain) PurgePending() bool { return g.purgePending }

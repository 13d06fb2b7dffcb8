package actors

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// maxKindName is the maximum length of a kind's name, which is part of every record's key.
const maxKindName = 200

// kindInfo is a kind together with the properties that the runtime needs.
type kindInfo struct {
	kind Kind

	parks    bool // the kind's calls may wait for a wake-up
	userCode bool // the kind's handlers are the user's code
	plain    bool // the kind's calls never wait for a wake-up, and the kind is not a Composer
	keeps    bool // the kind declares collections
	tasks    bool // the kind has tasks

	// Each of these fields holds the kind itself if the kind implements the field's interface, and
	// is nil otherwise.
	composer   Composer
	hasher     kind.Hasher
	replayer   kind.Replayer
	restricter kind.Restricter
	indexer    kind.Indexer

	// These fields are nil unless the kind is an Indexer. unstated holds the result of firstVersion, or 0.
	sample   *indexSample
	unstated *atomic.Uint32
}

func newKindInfo(k Kind) kindInfo {
	info, state := kindInfo{kind: k}, k.New()
	info.composer, _ = k.(Composer)
	info.hasher, _ = k.(kind.Hasher)
	info.replayer, _ = k.(kind.Replayer)
	info.restricter, _ = k.(kind.Restricter)
	info.indexer, _ = k.(kind.Indexer)
	if info.indexer != nil {
		info.sample = newIndexSample()
		info.unstated = new(atomic.Uint32)
	}
	_, info.parks = state.(Canceler)
	_, info.userCode = state.(kind.Detacher)
	if keeper, ok := k.(kind.Keeper); ok {
		info.keeps = len(keeper.Collections()) > 0
	}
	if tasker, ok := k.(kind.Tasker); ok {
		info.tasks = tasker.HasTasks()
	}
	info.plain = !info.parks && info.composer == nil
	return info
}

// kindName is the name or an alias of a kind.
type kindName struct {
	name  string
	index int // index in Runtime.kinds
}

// nameKinds collects and validates the names of the configured kinds, and logs their warnings.
func (r *Runtime) nameKinds() error {
	for i, k := range r.cfg.Kinds {
		names := []string{k.Name()}
		if a, ok := k.(kind.Aliased); ok {
			names = append(names, a.Aliases()...)
		}
		if w, ok := k.(kind.Warner); ok {
			for _, warning := range w.Warnings() {
				r.log.Warn("kind has a field that JSON cannot preserve; calls that set it will fail", slog.String("kind", k.Name()), slog.String("reason", warning))
			}
		}
		for _, name := range names {
			if r.kindOf(name) >= 0 || name == "" || len(name) > maxKindName || name[0] == '$' {
				return fmt.Errorf("actors: invalid kind name %q: it must be unique, have 1 to 200 bytes and not begin with $", name)
			}
			r.kindNames = append(r.kindNames, kindName{name, i})
		}
	}
	return nil
}

// kindOf returns the index of a kind, or -1 if the runtime does not serve it. There are few kinds,
// so a linear search is faster than a map.
func (r *Runtime) kindOf(name string) int {
	for i := range r.kindNames {
		if r.kindNames[i].name == name {
			return r.kindNames[i].index
		}
	}
	return -1
}

// namesOf returns all names of the kind that has the given name, or nil if the runtime does not
// serve that kind.
func (r *Runtime) namesOf(name string) (names []string) {
	index := r.kindOf(name)
	for _, k := range r.kindNames {
		if k.index == index {
			names = append(names, k.name)
		}
	}
	return names
}

// currentName returns the name that the program declares for the kind with the given stored name.
// It returns its argument if the runtime does not serve that kind.
func (r *Runtime) currentName(stored string) string {
	index := r.kindOf(stored)
	for _, k := range slices.Backward(r.kindNames) { // an alias follows the stored name
		if k.index == index {
			return k.name
		}
	}
	return stored
}

// keepsCollections reports whether any kind declares collections.
func (r *Runtime) keepsCollections() bool {
	return slices.ContainsFunc(r.kinds, func(k kindInfo) bool { return k.keeps })
}

// hasTasks reports whether any kind has tasks.
func (r *Runtime) hasTasks() bool {
	return slices.ContainsFunc(r.kinds, func(k kindInfo) bool { return k.tasks })
}

// gathers reports whether the kind is a Gatherer, whose commands consist of independent steps.
func (r *Runtime) gathers(index int) bool {
	_, ok := r.kinds[index].composer.(Gatherer)
	return ok
}

// unknownKind returns an UNKNOWN_KIND error that lists the user-defined kinds that this node
// serves.
func (r *Runtime) unknownKind(name string) error {
	var names []string
	for _, k := range r.kindNames {
		if r.kinds[k.index].userCode {
			names = append(names, k.name)
		}
	}
	if names == nil {
		names = []string{"only the built-in kinds"}
	}
	node := cmp.Or(r.cfg.Node, "this node")
	return failure.New(failure.UnknownKind, "%s does not serve kind %s (it serves %s); add the kind to Config.Kinds", node, name, strings.Join(names, ", "))
}

// methodName returns the name of a command's method for error and log messages. For a user-defined
// kind, the name comes from the request.
func methodName(procedure string, command proto.Message) string {
	if q, ok := command.(interface {
		GetKind() string
		GetMethod() string
	}); ok {
		return q.GetKind() + "/" + q.GetMethod()
	}
	return procedure
}

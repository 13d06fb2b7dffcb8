package query

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// changesPage collects the grains of a page of changes.
type changesPage struct {
	kind   kind.Indexer
	binary bool

	changes []quernv1.ChangedGrain
	bytes   int // of the keys and the stored states
	// text has the memory of the latest strings, so that they share an allocation.
	text strings.Builder
	// unconverted has the states that need the program's code, and unconvertedAt has the index in changes of each.
	unconverted   []*hit
	unconvertedAt []int
}

// textBytes is the size to which the allocations of changesPage.text grow.
const textBytes = 64 << 10

// reserve makes room for more changes.
func (p *changesPage) reserve(changes int) { p.changes = slices.Grow(p.changes, changes) }

// keep returns a copy of b.
func (p *changesPage) keep(b []byte) string {
	if p.text.Cap()-p.text.Len() < len(b) {
		p.text.Reset()
		p.text.Grow(max(len(b), min(p.bytes, textBytes)))
	}
	start := p.text.Len()
	p.text.Write(b)
	return p.text.String()[start:]
}

// add adds a grain, whose stored state it copies. That state is empty if the grain has been deleted.
func (p *changesPage) add(key string, version uint64, stored []byte) {
	p.bytes += len(key) + len(stored)
	p.changes = append(p.changes, quernv1.ChangedGrain{Key: key, Version: version, Deleted: len(stored) == 0, StateVersion: p.kind.StateVersion()})
	if len(stored) == 0 {
		return
	}
	at := len(p.changes) - 1
	if state, isJSON := p.kind.PresentAsStored(stored, p.binary); state != nil {
		p.setState(at, state, isJSON)
		return
	}
	p.unconverted = append(p.unconverted, &hit{key: key, state: bytes.Clone(stored)})
	p.unconvertedAt = append(p.unconvertedAt, at)
}

func (p *changesPage) setState(at int, state []byte, isJSON bool) {
	if isJSON {
		p.changes[at].State = p.keep(state)
	} else {
		p.changes[at].BinaryState = bytes.Clone(state)
	}
}

// finish converts the remaining states, and returns the changes.
func (p *changesPage) finish(ctx context.Context, s *Scanner) ([]*quernv1.ChangedGrain, error) {
	if err := s.present(ctx, p.kind, p.unconverted, p.binary); err != nil {
		return nil, err
	}
	for i, h := range p.unconverted {
		p.setState(p.unconvertedAt[i], h.state, h.isJSON)
	}
	out := make([]*quernv1.ChangedGrain, len(p.changes))
	for i := range out {
		out[i] = &p.changes[i]
	}
	return out, nil
}

package postgres

import (
	"bytes"
	"context"
)

// Read looks up keys in one shard. It returns ErrUnavailable, ErrShard, ErrClosed or the context's
// error. If the server may have lost acknowledged commits of the shard, Read returns ErrTimeline
// or ErrBackwards. No connection is held while the callback runs.
func (s *Store) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	if err := s.check(shard); err != nil {
		return err
	}
	l := &lookup{shard: shard, keys: keys}
	if err := s.lookup(ctx, l); err != nil {
		return err
	}
	for _, v := range l.values {
		found(v.i, v.value)
	}
	return nil
}

// A scan's page size grows from firstPage to lastPage records, so a scan that stops early reads
// little. A page is limited to about pageBytes.
const (
	firstPage = 32
	lastPage  = 512
	pageBytes = 4 << 20
)

// Scan calls yield in key order. Scan reads page by page, and each page is a separate snapshot.
// Scan returns the same errors as Read. No connection is held while yield runs.
func (s *Store) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, shard, &span{from: from, to: to}, yield)
}

// ScanBackward is like Scan, but calls yield in descending key order.
func (s *Store) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, shard, &span{from: from, to: to, backward: true}, yield)
}

// A span selects the records with from <= key < to. An empty upper bound means the end of the
// shard.
type span struct {
	from, to []byte
	backward bool
}

func (s *Store) scan(ctx context.Context, shard uint32, keys *span, yield func(key, value []byte) bool) error {
	if err := s.check(shard); err != nil {
		return err
	}
	return scanPages(ctx, shard, keys, s.lookup, yield)
}

// scanPages calls fetch for each page of a scan. It narrows keys after each page, so after an error,
// keys selects the records that remain.
func scanPages(ctx context.Context, shard uint32, keys *span, fetch func(context.Context, *lookup) error, yield func(key, value []byte) bool) error {
	// A lookup can outlive this call, so the lookup gets copies of the bounds. A nil lower bound
	// would be sent as NULL.
	keys.from, keys.to = append([]byte{}, keys.from...), bytes.Clone(keys.to)
	for limit := firstPage; ; {
		l := &lookup{shard: shard, span: *keys, limit: limit}
		if err := fetch(ctx, l); err != nil {
			return err
		}
		size := 0
		for _, r := range l.page {
			if !yield(r.key, r.value) {
				return nil
			}
			size += len(r.key) + len(r.value)
		}
		if len(l.page) < limit {
			return nil
		}
		switch last := bytes.Clone(l.page[limit-1].key); {
		case !keys.backward:
			keys.from = append(last, 0)
		case len(last) == 0: // no key is smaller
			return nil
		default:
			keys.to = last
		}
		limit = min(4*limit, lastPage, max(1, pageBytes*limit/max(size, 1)))
	}
}

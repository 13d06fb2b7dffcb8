package postgres

import (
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
	if err := s.check(shard); err != nil {
		return err
	}
	from = append([]byte{}, from...) // nil would be sent as NULL
	for limit := firstPage; ; {
		l := &lookup{shard: shard, from: from, to: to, limit: limit}
		if err := s.lookup(ctx, l); err != nil {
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
		from = append(append([]byte{}, l.page[limit-1].key...), 0)
		limit = min(4*limit, lastPage, max(1, pageBytes*limit/max(size, 1)))
	}
}

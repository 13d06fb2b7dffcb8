package scan

import (
	"bytes"
	"context"

	"github.com/quern-io/quern/storage"
)

// survey implements storage.Surveyor for any store. A store that is not a Surveyor itself is read shard
// by shard.
func (s *Scanner) survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	if all, ok := s.Records.(storage.Surveyor); ok {
		return all.Survey(ctx, probes, found)
	}
	var starts []int // the index of each shard's first probe
	for i := range probes {
		if i == 0 || probes[i].Shard != probes[i-1].Shard {
			starts = append(starts, i)
		}
	}
	starts = append(starts, len(probes))
	return s.each(len(starts)-1, func(n int) error {
		for i, end := starts[n], starts[n+1]; i < end; {
			done, err := s.probe(ctx, probes[i:end], func(j int, key, value []byte) { found(i+j, key, value) })
			if err != nil {
				return err
			}
			i += done
		}
		return nil
	})
}

// probe runs the first of a shard's probes, or as many as one Read of ascending keys can answer, and returns
// their number.
func (s *Scanner) probe(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) (int, error) {
	p := &probes[0]
	if p.Limit == 0 {
		keys := make([][]byte, 0, len(probes))
		for i := 0; i < len(probes) && probes[i].Limit == 0 && (i == 0 || bytes.Compare(keys[i-1], probes[i].From) <= 0); i++ {
			keys = append(keys, probes[i].From)
		}
		return len(keys), s.Records.Read(ctx, p.Shard, keys, func(i int, value []byte) { found(i, keys[i], value) })
	}
	if bytes.Compare(p.From, p.To) >= 0 {
		return 1, nil
	}
	scan, left := s.Records.Scan, p.Limit
	if p.Backward {
		scan = s.Records.ScanBackward
	}
	return 1, scan(ctx, p.Shard, p.From, p.To, func(key, _ []byte) bool {
		found(0, key, nil)
		left--
		return left > 0
	})
}

package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
	"github.com/quern-io/quern/storage"
)

const (
	// searchers is the number of shards that a search scans at a time.
	searchers = 8
	// The first scan of a shard asks for firstRecords records, because most searches end at once.
	firstRecords = 64

	// A sample takes values from up to sampledRecords records of each source, in equal parts from the shards.
	sampledRecords = 2048
	// sampledValues and sampledBytes limit the sample of one place.
	sampledValues = 2048
	sampledBytes  = 8 << 20
	// sampleTimeout limits the time in which the program's code decodes the sample of one place.
	sampleTimeout = 10 * time.Second
)

var (
	errFound     = errors.New("actors: a value matches")
	errShardDone = errors.New("actors: enough of the shard has been read")
)

// searchShards calls a function for all shards, some of them at a time. It stops if the function returns
// errFound, and then returns that. After any other error, the other shards get some more time, because they may
// be on servers that work.
func (ins *Inspector) searchShards(ctx context.Context, search func(context.Context, uint32) error) error {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var failed error
	var grace *time.Timer
	var once sync.Once
	var all sync.WaitGroup
	for first := range searchers {
		all.Go(func() {
			for shard := first; shard < int(ins.shards) && ctx.Err() == nil; shard += searchers {
				err := search(ctx, uint32(shard))
				if errors.Is(err, errFound) {
					stop(err)
				} else if err != nil {
					once.Do(func() {
						failed = fmt.Errorf("shard %d: %w", shard, err)
						grace = time.AfterFunc(host.ReadTimeout, func() { stop(failed) })
					})
				}
			}
		})
	}
	all.Wait()
	if grace != nil {
		grace.Stop()
	}
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return failed
}

// eachRecord passes the records of a range to a function, until it returns an error. The function may read
// from the store. first is the number of records in the first scan.
func (ins *Inspector) eachRecord(
	ctx context.Context, shard uint32, keys record.Range, first int, visit func(storage.Record) error,
) error {
	for limit := first; keys.From != nil; limit = min(4*limit, scannedRecords) {
		page, next, err := ins.readPage(ctx, shard, keys, limit)
		for i := 0; i < len(page) && err == nil; i++ {
			err = visit(page[i])
		}
		if err != nil {
			return err
		}
		keys.From = next
	}
	return nil
}

// valueSearch describes a search for the values of a kind in one source. Its functions are called one at a time.
type valueSearch struct {
	kind   string
	source source
	only   narrowed
	// perShard limits the records that are read in each shard, unless it is 0.
	perShard     int
	wantsEntries func(collection string) bool // see valueReader
	// found ends the search by returning true.
	found func(*storedValue) bool
}

// searchValues returns errFound if the search has found a value.
func (ins *Inspector) searchValues(ctx context.Context, s valueSearch) error {
	var mu sync.Mutex
	return ins.searchShards(ctx, func(ctx context.Context, shard uint32) error {
		found, read := false, 0
		rd := &valueReader{from: ins, kind: s.kind}
		rd.yield = func(v storedValue) {
			mu.Lock()
			defer mu.Unlock()
			found = found || s.found(&v)
		}
		rd.wantsEntries = func(collection string) bool {
			mu.Lock()
			defer mu.Unlock()
			return s.wantsEntries != nil && s.wantsEntries(collection)
		}
		visit := func(stored storage.Record) error {
			err := rd.read(ctx, shard, s.source, stored)
			read++
			switch {
			case found:
				return errFound
			case err == nil && read == s.perShard:
				return errShardDone
			default:
				return err
			}
		}
		ranges, ok := s.only[shard]
		if !ok {
			ranges = []record.Range{rd.keysOf(s.source)}
		}
		var err error
		for i := 0; i < len(ranges) && err == nil; i++ {
			err = ins.eachRecord(ctx, shard, ranges[i], cmp.Or(s.perShard, firstRecords), visit)
		}
		if errors.Is(err, errShardDone) {
			return nil
		}
		return err
	})
}

// valueSample holds some of the values in one place.
type valueSample struct {
	place  *shape.Value
	values []storedValue
	bytes  int
}

func (s *valueSample) full() bool { return len(s.values) >= sampledValues || s.bytes >= sampledBytes }

// checkSample decodes some stored values in the places whose shapes cannot tell everything: those that have a
// marshaler, and those that have changed. A place that the previous build could not read either gets only a
// warning, because this build has not caused that.
func (c *typeCheck) checkSample(ctx context.Context, k *shape.Kind, onlyWarn bool) {
	var samples []*valueSample
	for i := range k.Values {
		v := &k.Values[i]
		if v.Place != shape.Reply && v.Place != shape.Inner && (v.HasMarshaler() || c.history.Changed(*k, v)) {
			samples = append(samples, &valueSample{place: v})
		}
	}
	c.fillSamples(ctx, k.Name, samples)
	found, _ := c.from.kinds.Find(k.Name) // the shape belongs to a served kind
	declared, ok := found.Kind.(kind.Declarer)
	if !ok || c.failed != nil {
		return
	}
	dropped := c.history.Dropped(k.Name)
	for _, s := range samples {
		err := s.reread(ctx, declared, dropped)
		if err == nil {
			continue
		}
		name := k.Name + ": " + s.place.Label()
		c.build.Unreadable = append(c.build.Unreadable, name)
		err = fmt.Errorf("%s %w; let the type read what earlier programs have stored, or declare an upgrade", name, err)
		c.add(err, onlyWarn || slices.Contains(c.unreadable, name))
	}
}

func (c *typeCheck) fillSamples(ctx context.Context, name string, samples []*valueSample) {
	wanting := func(v *storedValue) *valueSample {
		i := slices.IndexFunc(samples, func(s *valueSample) bool { return v.in(s.place) && !s.full() })
		if i < 0 {
			return nil
		}
		return samples[i]
	}
	search := valueSearch{kind: name, perShard: max(1, sampledRecords/int(c.from.shards))}
	search.wantsEntries = func(collection string) bool {
		return wanting(&storedValue{Place: shape.Collection, Name: collection}) != nil
	}
	search.found = func(v *storedValue) bool {
		if s := wanting(v); s != nil && v.Record != nil {
			s.values = append(s.values, *v)
			s.bytes += len(v.Record)
		}
		return !slices.ContainsFunc(samples, func(s *valueSample) bool { return !s.full() })
	}
	sources := make(map[source]bool)
	for _, s := range samples {
		for _, src := range sourcesOf(s.place.Place) {
			sources[src] = true
		}
	}
	for _, src := range slices.Sorted(maps.Keys(sources)) {
		if c.failed != nil {
			return
		}
		search.source = src
		search.only = nil
		if src == sourceMail {
			search.only = c.from.inboxesWith(ctx, name, func(v *storedValue) bool { return wanting(v) != nil })
		}
		err := c.from.searchValues(ctx, search)
		if errors.Is(err, errFound) {
			return
		}
		c.fail(name, err)
	}
}

// reread returns an error for the first value that a kind cannot read. The caller puts a subject before its text.
func (s *valueSample) reread(ctx context.Context, declared kind.Declarer, dropped []string) error {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	result := make(chan error, 1)
	go func() { // the program's code may never return
		for _, v := range s.values {
			if ctx.Err() != nil {
				return
			}
			if err := declared.Reread(v.Stored, dropped); err != nil {
				result <- fmt.Errorf("of the grain %q cannot be read: %.300s", v.grain, err.Error())
				return
			}
		}
		result <- nil
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("has values whose decoding did not end within %v", sampleTimeout)
	}
}

package inspect

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// countedSources lists the sources of a count, which reads one source in all shards before it reads the next.
// Its cursor is a source, a shard, and the next key without the source's prefix.
var countedSources = sourcesExcept(sourceHeads)

const (
	// A page of a count reads about countedRecords records. Each scan costs as much as scanCost records.
	countedRecords = 100_000
	scanCost       = 500
	// scannedRecords limits the records of one scan.
	scannedRecords = 10_000
)

// storedIn identifies the values of one version in one place; see storedValue.
type storedIn struct {
	place   shape.Place
	name    string
	fed     bool
	version uint32
}

// versionCount counts the values of one kind.
type versionCount map[storedIn]uint64

// add counts a value that has a version. A feed's entry counts only for its publisher.
func (c versionCount) add(v storedValue) {
	if v.version != 0 && (!v.fed || v.Place == shape.Collection) {
		c[storedIn{place: v.Place, name: v.Name, fed: v.fed, version: v.version}]++
	}
}

// CountVersions counts a kind's stored values by place and version, in one page of the records. The caller
// adds up the pages. It fails with UNKNOWN_KIND, INVALID_FIELD or STORE_UNAVAILABLE.
func (ins *Inspector) CountVersions(ctx context.Context, in *quernv1.MaintenanceServiceCountVersionsRequest) (*quernv1.MaintenanceServiceCountVersionsResponse, error) {
	found, err := ins.kinds.Find(in.GetKind())
	if err != nil {
		return nil, err
	}
	declared, ok := found.Kind.(kind.Declarer)
	if !ok {
		return nil, failure.New(failure.InvalidField, "%s is a built-in kind, and has no versions", in.GetKind())
	}
	k := declared.Shape()
	counts := make(versionCount)
	rd := &valueReader{from: ins, kind: k.Name, yield: counts.add}
	next, err := rd.countPage(ctx, in.GetAfter())
	if err != nil {
		return nil, scanError(ctx, err)
	}
	out := &quernv1.MaintenanceServiceCountVersionsResponse{Next: next}
	for at, n := range counts {
		v := &shape.Value{Place: at.place, Name: at.name}
		count := &quernv1.VersionCount{Place: strings.TrimPrefix(v.Label(), "."), Version: at.version, Records: n, Current: k.Current(v)}
		count.Migrates = !at.fed && (at.place == shape.State || at.place == shape.Collection)
		if at.fed {
			count.Place += ".sent"
		}
		out.Counts = append(out.Counts, count)
	}
	slices.SortFunc(out.GetCounts(), func(a, b *quernv1.VersionCount) int {
		return cmp.Or(cmp.Compare(a.GetPlace(), b.GetPlace()), cmp.Compare(a.GetVersion(), b.GetVersion()))
	})
	return out, nil
}

// countPage reads the records at a cursor, which may be empty. It returns the next cursor, or nil at the end.
func (rd *valueReader) countPage(ctx context.Context, cursor []byte) (next []byte, _ error) {
	const head = 1 + 4
	ins := rd.from
	if len(cursor) == 0 {
		cursor = []byte{byte(countedSources[0]), 0, 0, 0, 0}
	}
	first := slices.Index(countedSources, source(cursor[0]))
	if first < 0 || len(cursor) < head || binary.BigEndian.Uint32(cursor[1:]) >= ins.shards {
		return nil, failure.New(failure.InvalidField, "invalid cursor; pass the field next of the previous page")
	}
	shard, from := binary.BigEndian.Uint32(cursor[1:]), cursor[head:]
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	room := countedRecords
	for _, src := range countedSources[first:] {
		for shard < ins.shards {
			if room <= 0 {
				return append(binary.BigEndian.AppendUint32([]byte{byte(src)}, shard), from...), nil
			}
			keys := rd.keysOf(src)
			prefix := keys.From
			keys.From = slices.Concat(prefix, from)
			page, more, err := ins.readPage(ctx, shard, keys, min(room, scannedRecords))
			for i := 0; i < len(page) && err == nil; i++ {
				err = rd.read(ctx, shard, src, page[i])
			}
			if err != nil {
				return nil, err
			}
			room -= len(page) + scanCost
			if more != nil {
				from = more[len(prefix):]
			} else {
				from = nil
				shard++
			}
		}
		shard = 0
	}
	return nil, nil
}

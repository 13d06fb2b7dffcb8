package sim_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	rebuiltReplica path = "rebuild of a damaged replica"

	// scrubbedBy is the time after a start by which a node has read all its files.
	scrubbedBy = 20 * time.Second
)

// A harm changes the used part of a file. If it returns nil, the file is removed.
type harm struct {
	name   string
	change func(used []byte, at int) []byte
}

var (
	shortening = harm{"shortened", func(b []byte, at int) []byte { return b[:at] }}
	harms      = []harm{
		shortening,
		{"removed", func([]byte, int) []byte { return nil }},
		{"zeroed", func(b []byte, at int) []byte { return append(b[:at], make([]byte, len(b)-at)...) }},
		{"flipped", func(b []byte, at int) []byte { return slices.Replace(b, at, at+1, b[at]^4) }},
	}
)

// checkDamage first shortens the log of one voter, and then harms a random file of one.
func (w *world) checkDamage() bool {
	if !w.uses(damagedFiles) {
		return true
	}
	d := newDice(w.seed, 1)
	anyFile := oneOf(d, "log/", "log/0", "states/0", "states/0", "states/", "FORMAT", "replica.json")
	return w.survivesDamage(d, shortening, "log/0", slices.Max) &&
		w.survivesDamage(d, oneOf(d, harms...), anyFile, func(all []string) string { return oneOf(d, all...) })
}

// survivesDamage harms a file whose path has the prefix, at the worst time. Only a bare majority has the last writes,
// and the victim then starts together with the nodes that lack them. They must not outvote the others.
func (w *world) survivesDamage(d dice, h harm, prefix string, choose func(paths []string) string) bool {
	majority, others := w.bareMajority(d)
	victim := majority[0]
	member := victim.running().Replica().Member()
	for _, m := range others {
		m.last().crash(keepAll)
	}
	const key = "damage"
	var acknowledged int64
	for range 5 {
		if !w.eventually("a bare majority commits", func(ctx context.Context) (err error) {
			acknowledged, err = handles.NewCounter(victim.running(), key).Add(ctx, 1)
			return err
		}) {
			return false
		}
	}
	resume := victim.last().pause()
	pass(time.Second) // a loss of the very last writes before a kill cannot be detected
	for _, m := range majority {
		m.last().crash(keepAll)
	}
	resume()

	victim.disk.damaged.Store(true)
	defer victim.disk.damaged.Store(false)
	fs := victim.disk.mount().files
	file := choose(filesWithContent(fs, prefix))
	w.log.Info("a file is damaged", "node", victim.name, "file", file, "harm", h.name)
	if err := h.inflict(d, fs, file); err != nil {
		w.violate("cannot damage %s: %v", file, err)
	}
	for _, m := range append(others, victim) {
		m.start()
	}
	pass(scrubbedBy)
	for _, m := range majority[1:] {
		m.start()
	}

	if !w.eventually("the cluster is healthy after damage", w.operator.healthy) {
		return false
	}
	if victim.running().Replica().Member() != member {
		w.take(rebuiltReplica)
	}
	return w.checkReplicasFollow() && w.eventually("the last writes before the damage are read", func(ctx context.Context) error {
		got, err := handles.NewCounter(victim.running(), key).Get(ctx)
		if err == nil && got < acknowledged {
			w.violate("after %s of %s was %s, a counter is %d, but %d was acknowledged", file, victim.name, h.name, got, acknowledged)
		}
		return err
	})
}

// bareMajority returns a random smallest majority of the voters, and all other members.
func (w *world) bareMajority(d dice) (majority, others []*machine) {
	members := w.members()
	d.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	voters := slices.DeleteFunc(members[0].running().Replica().Members(), func(r replicated.Member) bool { return !r.Votes })
	for _, m := range members {
		own := func(r replicated.Member) bool { return r.ID == m.running().Replica().Member() }
		if len(majority) <= len(voters)/2 && slices.ContainsFunc(voters, own) {
			majority = append(majority, m)
		} else {
			others = append(others, m)
		}
	}
	return majority, others
}

// filesWithContent returns the files that are not empty, and whose paths in the data directory have the prefix.
func filesWithContent(fs vfs.FS, prefix string) (paths []string) {
	prefix = dataDir + "/" + prefix
	names, _ := fs.List(fs.PathDir(prefix))
	for _, name := range slices.Sorted(slices.Values(names)) {
		file := fs.PathJoin(fs.PathDir(prefix), name)
		if info, err := fs.Stat(file); err == nil && info.Size() > 0 && strings.HasPrefix(file, prefix) {
			paths = append(paths, file)
		}
	}
	return paths
}

func (h harm) inflict(d dice, fs vfs.FS, file string) error {
	f, err := fs.Open(file)
	if err != nil {
		return err
	}
	content, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close(), fs.Remove(file)); err != nil {
		return err
	}
	used := usedPart(content)
	// Damage near the end is the most like that of a power cut.
	content = h.change(used, len(used)-1-d.IntN(min(len(used), oneOf(d, 1<<10, 1<<10, 1<<30))))
	if content == nil {
		return nil
	}
	if f, err = fs.Create(file, vfs.WriteCategoryUnspecified); err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}

// usedPart drops whatever follows the frames of a log file; see package journal for the format.
func usedPart(b []byte) []byte {
	if !bytes.HasPrefix(b, []byte("QUERNJNL")) {
		return b
	}
	end, number := 88, binary.LittleEndian.Uint64(b[40:])
	for end+32 <= len(b) && binary.LittleEndian.Uint64(b[end+8:]) == number {
		end += 32 + int(binary.LittleEndian.Uint32(b[end+4:]))
		number++
	}
	return b[:min(end, len(b))]
}

// excuses reports whether a log line is about the damage that was done to this disk.
func (d *disk) excuses(r slog.Record) (excused bool) {
	r.Attrs(func(a slog.Attr) bool {
		err, _ := a.Value.Any().(error)
		excused = d.damaged.Load() && errors.Is(err, replicated.ErrCorrupt)
		return !excused
	})
	return excused
}

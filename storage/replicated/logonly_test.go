package replicated

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/files"
)

// A dirTrio is a trio on data directories, with some data in tables.
type dirTrio struct {
	*trio

	fs [3]*vfs.MemFS
	// adjust changes the options of each start.
	adjust func(*Options)
}

const dirTrioKeep = 16 << 10

func startDirTrio(t *testing.T) *dirTrio {
	t.Helper()
	return startDirTrioWith(t, func(*Options) {})
}

func startDirTrioWith(t *testing.T, adjust func(*Options)) *dirTrio {
	t.Helper()
	g := &dirTrio{adjust: adjust, trio: &trio{T: t, network: newNetwork(), stores: make([]*Store, 3)}}
	for i := range g.fs {
		g.fs[i] = vfs.NewCrashableMem()
		g.check(Create(g.optionsOf(i), uint64(i)+1, Founding{Cluster: [16]byte{1}, Shards: 4, Founders: []uint64{1, 2, 3}}))
		g.open(i)
	}
	t.Cleanup(func() {
		g.close()
		pass(time.Minute) // a replaced Pebble instance ends in the background
	})
	g.raise(0, 1, 1)
	g.put(0, 1)
	for _, s := range g.stores {
		g.check(s.Compact(t.Context()))
	}
	return g
}

func (g *dirTrio) optionsOf(i int) Options {
	o := Options{
		Dir: "/data", FS: g.fs[i], Dial: g.network.dialer(uint64(i) + 1), MinFreeBytes: -1, Logger: logger(), Patience: 10 * time.Second,
		Limits: Limits{TailBytes: dirTrioKeep, LogKeepBytes: dirTrioKeep, CacheBytes: 1 << 20},
	}
	g.adjust(&o)
	return o
}

func (g *dirTrio) check(err error) {
	g.Helper()
	if err != nil {
		g.Fatal(err)
	}
}

func (g *dirTrio) want(what string, err, want error) {
	g.Helper()
	if !errors.Is(err, want) {
		g.Fatalf("%s: %v, want %v", what, err, want)
	}
}

func (g *dirTrio) open(i int) {
	g.Helper()
	s, err := Open(g.optionsOf(i))
	g.check(err)
	g.network.add(s)
	g.stores[i] = s
}

func (g *dirTrio) stop(all ...int) {
	g.Helper()
	for _, i := range all {
		g.check(g.stores[i].Close(g.Context()))
	}
}

// put writes n values of 4 KiB.
func (g *dirTrio) put(i, n int) {
	g.Helper()
	for k := range n {
		g.check(g.commit(i, 1, 1, fmt.Sprint(k), strings.Repeat("v", 4<<10)).Err)
		synctest.Wait()
	}
}

func (g *dirTrio) renew(i int) error {
	s, err := g.stores[i].Renew(g.Context(), 9, []uint64{g.id((i + 1) % 3), g.id((i + 2) % 3)})
	if err == nil {
		g.stores[i] = s
	}
	return err
}

// flipTables damages every table of a data directory.
func flipTables(t *testing.T, fs vfs.FS) {
	t.Helper()
	names, _ := fs.List("/data/states")
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			flip(t, fs, "/data/states/"+name, 10, 0)
		}
	}
}

// TestLogWithoutStatesVotes leaves the last commits only in the log of a replica that has lost its state database.
func TestLogWithoutStatesVotes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startDirTrio(t)
		damaged, away, intact := g.roles()
		g.stop(intact)
		g.put(damaged, 3)
		g.stop(away, damaged)
		g.check(g.fs[damaged].RemoveAll("/data/states"))
		g.open(damaged)
		g.open(intact)
		pass(5 * time.Second)
		if n := len(everything(t, 4, g.stores[intact])); n != 3 || g.stores[intact].Leader() != g.id(intact) {
			t.Fatalf("the intact replica has %d of 3 records, and replica %d leads", n, g.stores[intact].Leader())
		}
		g.want("a read", g.stores[damaged].Scan(t.Context(), 1, nil, nil, nil), ErrCorrupt)
		g.want("a commit", g.commit(damaged, 1, 1, "k", "v").Err, ErrCorrupt)
		g.want("a renewal", g.renew(damaged), errNeeded)

		g.put(intact, 100)
		if size := g.stores[damaged].disk.(*dirDisk).log.bytes(); size > 6*dirTrioKeep {
			t.Errorf("the log has grown to %d bytes", size)
		}
		g.stop(damaged)
		g.open(damaged)
		g.put(intact, 1)

		g.open(away)
		pass(5 * time.Second)
		g.check(g.renew(damaged))
	})
}

// TestShortLogDoesNotVote checks that no leader is elected until the replica with the whole log is back.
func TestShortLogDoesNotVote(t *testing.T) {
	t.Parallel()
	for _, alsoStates := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			g := startDirTrio(t)
			whole, short, behind := g.roles()
			g.stop(behind)
			before := g.stores[short].disk.(*dirDisk).log.currentFiles()[0]
			g.put(whole, 3)
			g.stop(short, whole)
			rest, err := files.Read(g.fs[short], before.Path, before.size)
			g.check(errors.Join(err, files.WriteSynced(g.fs[short], before.Path, rest)))
			if alsoStates {
				flipTables(t, g.fs[short])
			}
			g.open(short)
			g.open(behind)
			g.want("a commit", g.commit(behind, 1, 1, "k", "v").Err, ErrNoMajority)
			g.want("a renewal", g.renew(short), ErrNoMajority)
			g.open(whole)
			if n := len(everything(t, 4, g.stores[behind])); n != 3 {
				t.Errorf("%d of 3 records are left", n)
			}
			g.check(g.renew(short))
		})
	}
}

// TestDivergedReplicaStops lets an old copy of a whole directory, which nothing reveals, outvote a replica.
func TestDivergedReplicaStops(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ lost, later int }{{2, 0}, {2, 3}, {30, 1}, {30, 20}} {
		synctest.Test(t, func(t *testing.T) {
			g := startDirTrio(t)
			whole, old, behind := g.roles()
			g.stop(behind)
			copied := g.fs[old].CrashClone(vfs.CrashCloneCfg{})
			g.put(whole, c.lost)
			g.stop(old, whole)
			g.fs[old] = copied
			g.open(old)
			g.open(behind)
			pass(5 * time.Second)
			g.put(behind, c.later)
			g.open(whole)
			pass(5 * time.Second)
			g.want(fmt.Sprint(c), g.stores[whole].Failing(), ErrDiverged)
			_, err := g.stores[whole].ReadLog(t.Context(), storage.Position{}, nil)
			g.want("a read without a barrier", err, ErrDiverged)
		})
	}
}

// TestRenewNeedsCheckedCopy keeps the only good copy, although the other replicas know of no damage.
func TestRenewNeedsCheckedCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startDirTrio(t)
		leader, follower, good := g.roles()
		g.stop(good)
		flipTables(t, g.fs[leader])
		flipTables(t, g.fs[follower])
		g.want("a renewal", g.renew(good), ErrNoIntactCopy)
	})
}

// TestOnlyCopyIsCheckedFirst damages a block that no start reads.
func TestOnlyCopyIsCheckedFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, ctx := &dirTrio{trio: &trio{T: t}}, t.Context()
		o := Options{Dir: "/data", FS: vfs.NewMem(), MinFreeBytes: -1}
		s, err := embedded.Open(ctx, embedded.Options{Dir: o.Dir, FS: o.FS, Shards: 2})
		g.check(err)
		_, err = s.Raise(ctx, []storage.Raise{{Shard: 1, Epoch: 1}})
		batch := storage.Batch{Shard: 1, Epoch: 1}
		for range 3000 {
			batch.Records = append(batch.Records, storage.Record{Key: fmt.Append(nil, rand.Uint64()), Value: []byte("v")})
		}
		g.check(errors.Join(err, s.Commit(ctx, []storage.Batch{batch})[0].Err, s.Compact(ctx), s.Close(ctx)))
		toggle := func() {
			names, _ := o.FS.List("/data/states")
			for _, name := range names {
				if info, _ := o.FS.Stat("/data/states/" + name); info.Size() > 20_000 {
					flip(t, o.FS, "/data/states/"+name, info.Size()/2, 0)
				}
			}
		}
		toggle()
		g.want("Adopt", Adopt(ctx, o, 7), ErrCorrupt)
		toggle()
		g.check(Adopt(ctx, o, 7))
		g.check(Check(ctx, o)) // moves the new files into place
		toggle()
		g.want("Recover", Recover(ctx, o, 8, [16]byte{2}), ErrCorrupt)
		if f, err := InspectIn(o.FS, o.Dir); err != nil || f.Member != 7 {
			t.Errorf("the directory has become %+v, %v", f, err)
		}
	})
}

// TestAnyDamageIsRecognized harms each file in each way. The replica must start with all its data, or know that it
// is damaged. In that case it must still vote, unless the harm was to its log.
func TestAnyDamageIsRecognized(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startDirTrio(t)
		g.put(0, 2)
		g.stop(1, 2, 0)
		last, _ := g.stores[0].disk.LastIndex()
		rng := rand.New(rand.NewPCG(1, 1))
		paths := []string{"/data/FORMAT"}
		for _, dir := range []string{"/data/log/", "/data/states/"} {
			names, _ := g.fs[0].List(dir)
			for _, name := range names {
				paths = append(paths, dir+name)
			}
		}
		for _, path := range paths {
			content, err := files.Read(g.fs[0], path, -1)
			g.check(err)
			text := strings.TrimRight(string(content), "\x00")
			harms := map[string]string{
				"removed": "", "unreadable": "", "emptied": "", "halved": text[:len(text)/2],
				"zeroed": strings.Repeat("\x00", len(text)), "overwritten": strings.Repeat("x", len(text)),
			}
			for at := 0; at < len(text); at += len(text)/tier.Size(3, 64) + 1 {
				harms[fmt.Sprint("flipped at ", at)] = text[:at] + string([]byte{text[at] ^ 4}) + string(content[at+1:])
			}
			for harm, rest := range harms {
				o := g.optionsOf(0)
				o.FS = g.fs[0].CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng})
				switch harm {
				case "removed":
					g.check(o.FS.Remove(path))
				case "unreadable":
					o.FS = withBadSector(o.FS, path)
				default:
					g.check(files.WriteSynced(o.FS, path, []byte(rest)))
				}
				if err := startsOrKnows(t, o, last, strings.HasPrefix(path, "/data/log/0")); err != nil {
					t.Errorf("%s is %s: %v", path, harm, err)
				}
			}
		}
	})
}

// withBadSector makes a file unreadable until it is replaced.
func withBadSector(fs vfs.FS, bad string) vfs.FS {
	var replaced atomic.Bool
	fs = faultfs.Wrap(fs, func(op, path string) error {
		replaced.CompareAndSwap(false, op == "rename" && path == bad)
		return nil
	})
	return faultfs.WrapReads(fs, func(path string) error {
		if path == bad && !replaced.Load() {
			return syscall.EIO
		}
		return nil
	})
}

func startsOrKnows(t *testing.T, o Options, last uint64, mayStop bool) error {
	t.Helper()
	if _, err := InspectIn(o.FS, o.Dir); err != nil {
		return err
	}
	s, err := Open(o)
	if err == nil {
		s, err = s.Recheck(t.Context())
	}
	if err != nil {
		return err
	}
	defer s.Close(t.Context())
	if isClosed(s.Stopped()) {
		if mayStop && s.Damage() != nil {
			return nil
		}
		return s.Failing()
	}
	if got, _ := s.disk.LastIndex(); got != last {
		return fmt.Errorf("the log ends at %d, want %d", got, last)
	}
	pass(time.Second)
	if s.Damage() == nil && len(everything(t, 4, scannedDisk{s.disk})) == 0 {
		return errors.New("the records are gone")
	}
	return nil
}

// TestFailedReadIsDamage fails the reads of a running replica's tables.
func TestFailedReadIsDamage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		err    error
		reads  int32
		damage bool
	}{{syscall.EIO, 100, true}, {io.EOF, 100, true}, {syscall.EIO, 1, false}, {syscall.ENOMEM, 100, false}} {
		synctest.Test(t, func(t *testing.T) {
			g := startDirTrio(t)
			g.put(0, 10)
			g.check(g.stores[0].Compact(t.Context()))
			g.stop(0)
			var failing atomic.Int32
			o := g.optionsOf(0)
			o.FS = faultfs.WrapReads(o.FS, func(string) error {
				if failing.Add(-1) >= 0 {
					return c.err
				}
				return nil
			})
			s, err := Open(o)
			g.check(err)
			g.stores[0] = s
			pass(time.Second)
			failing.Store(c.reads)
			err = scannedDisk{s.disk}.Scan(t.Context(), 1, nil, nil, func(_, _ []byte) bool { return true })
			synctest.Wait()
			if failing.Load() == c.reads || (s.Damage() != nil) != c.damage {
				t.Errorf("%+v: the scan returns %v, and the damage is %v", c, err, s.Damage())
			}
		})
	}
}

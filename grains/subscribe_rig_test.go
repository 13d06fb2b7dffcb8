package grains_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// A paper is the state of a publisher.
type paper struct {
	// Members holds the current subscribers. The field Owed lists the entries that each grain must
	// receive.
	Members map[string]bool     `json:",omitempty"`
	Owed    map[string][]uint64 `json:",omitempty"`
	// Refusals lists the refusals that OnRefusal has seen.
	Refusals []string `json:",omitempty"`
}

// A reader is the state of a subscriber.
type reader struct {
	Got   []uint64 `json:",omitempty"`
	Notes int      `json:",omitempty"`
}

var (
	issues = grains.NewFeed[string]("Paper", "issues")

	editPaper  = grains.Write[int, struct{}]("Paper", "Edit")
	closePaper = grains.Write[struct{}, struct{}]("Paper", "Close")
	showPaper  = grains.Read[struct{}, paper]("Paper", "Show")

	receive       = grains.Write[grains.Entry[string], struct{}]("Reader", "Receive")
	receiveSlowly = grains.Write[string, int]("Reader", "ReceiveSlowly")
	takeNote      = grains.Write[struct{}, struct{}]("Reader", "Note")
	purgeReader   = grains.Write[struct{}, struct{}]("Reader", "Purge")
	showReader    = grains.Read[struct{}, reader]("Reader", "Show")
)

const errNotInterested = failure.Refusal("NOT_INTERESTED")

// A press runs the kinds Paper and Reader on several shards, in a synctest bubble.
type press struct {
	t     *testing.T
	rt    *actors.Runtime
	cfg   actors.Config
	store *faultstore.Store
	more  []*grains.Kind
	feed  grains.Collection // the version of the feed "issues" that Paper keeps

	edits    sync.Map // the functions that Paper/Edit runs, by number
	lastEdit atomic.Int64
	// For each reader's key, a function that returns the error of the reader's handler for an
	// entry.
	troubles sync.Map
	// If this flag is set, Reader/Note and the publisher's OnRefusal handler fail.
	broken atomic.Bool
	ids    sync.Map // maps each Turn.ID that a reader has seen to the delivery that had it
}

const pressShards = 4

func newPress(t *testing.T, cfg actors.Config, more ...*grains.Kind) *press {
	t.Helper()
	p := &press{t: t, cfg: cfg, more: more, feed: issues}
	if p.store, _ = cfg.Store.(*faultstore.Store); p.store == nil {
		p.store = faultstore.Durable(pressShards)
	}
	p.start()
	t.Cleanup(p.stop)
	return p
}

// failNextCommit gives the next commit a status. If the status is Unclear, the commit is written.
func (p *press) failNextCommit(status storage.Status) {
	p.store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		p.store.OnCommit(nil)
		if status == storage.Unclear {
			c.Do()
		}
		return c.Fail(status)
	})
}

func (p *press) kinds() []*grains.Kind {
	return append([]*grains.Kind{
		grains.New("Paper",
			grains.OnWrite(editPaper, func(s *paper, t *grains.Turn, n int) (struct{}, error) {
				f, _ := p.edits.Load(n)
				edit, _ := f.(func(*paper, *grains.Turn) error)
				return struct{}{}, edit(s, t)
			}),
			grains.OnWrite(closePaper, func(_ *paper, t *grains.SlowTurn, _ struct{}) (struct{}, error) {
				t.Delete()
				return struct{}{}, nil
			}),
			grains.OnRefusal(receive, func(s *paper, t *grains.Turn, r grains.Refused[grains.Entry[string]]) error {
				s.Refusals = append(s.Refusals, fmt.Sprint(r.To, " ", r.In.Seq, " ", string(r.Why.Refusal()), " ", grains.Subscribed(t, issues, receive, r.To)))
				return p.failure()
			}),
			grains.OnRead(showPaper, func(s *paper, _ *grains.View, _ struct{}) (paper, error) { return *s, nil }),
		).Keeps(p.feed),
		grains.New("Reader",
			grains.OnWrite(receive, func(s *reader, t *grains.Turn, e grains.Entry[string]) (struct{}, error) {
				if e.Seq != t.Seq() || e.Time.IsZero() || e.Time.After(t.Now()) {
					p.t.Errorf("%s got entry %d of %v in a turn for entry %d", t.Key(), e.Seq, e.Time, t.Seq())
				}
				return struct{}{}, p.receive(s, t, e.Value)
			}),
			grains.OnWrite(receiveSlowly, func(s *reader, t *grains.SlowTurn, value string) (int, error) { return 0, p.receive(s, t, value) }),
			grains.OnWrite(takeNote, func(s *reader, t *grains.Turn, _ struct{}) (struct{}, error) {
				s.Notes++
				if t.Seq() != 0 {
					p.t.Errorf("Seq is %d in a turn without an entry", t.Seq())
				}
				return struct{}{}, p.failure()
			}),
			grains.OnWrite(purgeReader, func(_ *reader, t *grains.Turn, _ struct{}) (struct{}, error) {
				t.Purge()
				return struct{}{}, nil
			}),
			grains.OnRead(showReader, func(s *reader, _ *grains.View, _ struct{}) (reader, error) { return *s, nil })),
	}, p.more...)
}

func (p *press) failure() error {
	if p.broken.Load() {
		return errBroken
	}
	return nil
}

func (p *press) receive(s *reader, t grains.AnyTurn, value string) error {
	if number, _, _ := strings.Cut(value, " "); number != strconv.FormatUint(t.Seq(), 10) {
		p.t.Errorf("%s got the value %.20q as entry %d", t.Key(), value, t.Seq())
	}
	delivery := fmt.Sprint(t.Key(), " ", t.Seq())
	if other, _ := p.ids.LoadOrStore(t.ID(), delivery); other != delivery {
		p.t.Errorf("the deliveries %q and %q have the same ID", delivery, other)
	}
	s.Got = append(s.Got, t.Seq())
	f, _ := p.troubles.Load(t.Key())
	if trouble, ok := f.(func(uint64) error); ok {
		return trouble(t.Seq())
	}
	return nil
}

// trouble makes a reader's handler return err for every entry, starting at the given number.
func (p *press) trouble(key string, from uint64, err error) {
	p.troubles.Store(key, func(seq uint64) error {
		if seq < from {
			return nil
		}
		return err
	})
}

func (p *press) start() {
	p.t.Helper()
	epoch := uint64(1)
	if p.rt != nil {
		epoch = p.rt.HighestEpoch() + 1
	}
	engines, err := hidden.Of[grains.Kind]().Engines(p.kinds())
	if err != nil {
		p.t.Fatal(err)
	}
	p.cfg.Store = p.store
	p.cfg.Kinds = engines
	p.cfg.Node = "n1"
	if p.rt, err = actors.New(p.cfg); err != nil {
		p.t.Fatal(err)
	}
	if err := p.rt.Start(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
	claims := make([]actors.Claim, p.store.Info().Shards)
	for i := range claims {
		claims[i] = actors.Claim{Shard: uint32(i), Epoch: epoch}
	}
	if err := p.rt.Activate(p.t.Context(), claims); err != nil {
		p.t.Fatal(err)
	}
	bubble.Pass(0) // until its outbox is loaded, a shard leaves messages to its next sweep
}

func (p *press) stop() { p.rig().stop() }

func (p *press) restart() {
	p.t.Helper()
	p.stop()
	p.start()
}

// rig returns a rig, for the helpers that do not depend on the number of shards.
func (p *press) rig() *rig { return &rig{t: p.t, rt: p.rt} }

// Invoke implements handles.Invoker.
func (p *press) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := p.rt.Invoke(ctx, keyspace.Shard(op.Key, p.store.Info().Shards), &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, ReadOnly: !op.Method.Write, Command: op.Request, Reply: op.Reply,
	})
	return err
}

// raw calls a method with a JSON request.
func (p *press) raw(kind, method, key, request string) ([]byte, error) {
	var a quernv1.GrainReply
	err := p.Invoke(p.t.Context(), &handles.Operation{
		Method: invoke.GrainWrite, Key: key, Reply: &a,
		Request: &quernv1.GrainCommand{Key: key, Kind: kind, Method: method, Request: []byte(request), Encoding: quernv1.Encoding_ENCODING_JSON},
	})
	return a.GetReply(), err
}

// try runs f as a handler of the publisher "daily".
func (p *press) try(f func(s *paper, t *grains.Turn) error) error { return p.tryAt("daily", f) }

func (p *press) tryAt(publisher string, f func(s *paper, t *grains.Turn) error) error {
	n := int(p.lastEdit.Add(1))
	p.edits.Store(n, f)
	_, err := editPaper.Call(p.t.Context(), p, publisher, n)
	return err
}

func (p *press) edit(f func(s *paper, t *grains.Turn)) {
	p.t.Helper()
	if err := p.try(func(s *paper, t *grains.Turn) error { f(s, t); return nil }); err != nil {
		p.t.Fatal(err)
	}
}

func (p *press) subscribe(keys ...string) {
	p.t.Helper()
	p.edit(func(_ *paper, t *grains.Turn) {
		for _, key := range keys {
			issues.Subscribe(t, receive, key)
		}
	})
}

// appendIssue appends an entry whose value starts with its sequence number.
func appendIssue(t *grains.Turn, padding int) uint64 {
	return issues.Append(t, strconv.FormatUint(issues.Last(t)+1, 10)+" "+strings.Repeat("x", padding))
}

// publish appends n entries, and trims the feed so that no entry is visible.
func (p *press) publish(n int) {
	p.t.Helper()
	p.edit(func(_ *paper, t *grains.Turn) {
		for range n {
			appendIssue(t, 0)
		}
		issues.Trim(t, 0)
	})
}

func (p *press) reader(key string) reader {
	p.t.Helper()
	r, err := showReader.Call(p.t.Context(), p, key, struct{}{})
	if err != nil {
		p.t.Fatal(err)
	}
	return r
}

func (p *press) wantGot(key string, want []uint64) {
	p.t.Helper()
	if got := p.reader(key).Got; !slices.Equal(got, want) {
		p.t.Errorf("%s got the entries %v, want %v", key, got, want)
	}
}

// span returns the numbers from first to last.
func span(first, last uint64) (all []uint64) {
	for seq := first; seq <= last; seq++ {
		all = append(all, seq)
	}
	return all
}

func readerKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = "r" + strconv.Itoa(i)
	}
	return keys
}

// stored returns the number of records in a table of the store.
func (p *press) stored(table byte) (n int) {
	p.t.Helper()
	for shard := range p.store.Info().Shards {
		err := p.store.Scan(p.t.Context(), shard, []byte{table}, []byte{table + 1}, func(_, _ []byte) bool {
			n++
			return true
		})
		if err != nil {
			p.t.Fatal(err)
		}
	}
	return n
}

// listed returns the values in a collection of the publisher, as "quern grain show" prints
// them.
func (p *press) listed(collection string) (values []string) {
	p.t.Helper()
	out, err := p.rt.ListEntries(p.t.Context(), "Paper", "daily", &quernv1.EntryQuery{Collection: collection, Limit: 1000})
	if err != nil {
		p.t.Fatal(err)
	}
	for _, e := range out.GetEntries() {
		values = append(values, e.GetValue())
	}
	return values
}

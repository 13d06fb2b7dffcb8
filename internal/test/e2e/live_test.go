//go:build system

package e2e

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

type piggyBank struct {
	Club         string
	Cents, Moves int64
}

// clubReport has the sums of a club's piggy banks, from a page and from totals.
type clubReport struct{ Listed, ListedMoves, Cents, Moves int64 }

var (
	fillPiggyBank = grains.Write[int64, struct{}]("PiggyBank", "Fill")
	byClub        = grains.NewIndex[piggyBank, piggyBank]("PiggyBank", "byClub")
	clubSums      = grains.Read[struct{}, clubReport]("PiggyBank", "Sums")
	clubUsers     = grains.Read[struct{}, []string]("PiggyBank", "Users")
)

func piggyBanks() *grains.Kind {
	return grains.New("PiggyBank",
		grains.OnWrite(fillPiggyBank, func(p *piggyBank, t *grains.Turn, cents int64) (struct{}, error) {
			*p = piggyBank{Club: grains.Tenant(t.Key()), Cents: p.Cents + cents, Moves: p.Moves + 1}
			return struct{}{}, nil
		}),
		grains.OnIndex(byClub, func(p *piggyBank) []piggyBank { return []piggyBank{*p} }),
		grains.OnQuery(clubUsers, func(_ *piggyBank, q *grains.Query, _ struct{}) ([]string, error) { return q.Watchers(), nil }),
		grains.OnQuery(clubSums, func(_ *piggyBank, q *grains.Query, _ struct{}) (out clubReport, _ error) {
			ours := byClub.Where("Club", "=", q.Key())
			matches, _, err := ours.Page(q, q, grains.Range[piggyBank]{}, 50)
			for _, m := range matches {
				out.Listed += m.State.Cents
				out.ListedMoves += m.State.Moves
			}
			if err == nil {
				out.Cents, err = ours.Sum(q, q, "Cents")
			}
			if err == nil {
				out.Moves, err = ours.Sum(q, q, "Moves")
			}
			return out, err
		}))
}

// TestQueryMethodsOnEachStore watches and calls through every sort of client during transfers. In a cluster, the owner of
// the watched grain leaves halfway.
func TestQueryMethodsOnEachStore(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	for name, on := range map[string]struct {
		store string
		nodes int
		whole bool
	}{
		"memory": {quern.StoreMemory, 1, true}, "memory cluster": {quern.StoreMemory, 2, false},
		"embedded": {quern.StoreEmbedded, 1, true}, "replicated": {quern.StoreReplicated, 3, true},
		"postgres": {server.URL("schema=one"), 1, true}, "postgres cluster": {server.URL("schema=two"), 2, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const writers, transfers = 3, 40
			nodes := openStore(t, on.nodes, quern.Config{Store: on.store, Shards: 16, Kinds: []*grains.Kind{piggyBanks()}})
			ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
			defer cancel()
			where, err := nodes[0].Where(ctx, "club")
			if err != nil {
				t.Fatal(err)
			}
			owner := slices.IndexFunc(nodes, func(n *quern.Node) bool { return n.Name() == where.GetNode() })
			stays := nodes[(owner+1)%len(nodes)]
			ways := []handles.Invoker{
				dialNode(t, stays, client.Options{}), stays,
				dialNode(t, stays, client.Options{GRPC: true}), dialNode(t, stays, client.Options{Unary: true}),
			}
			check := func(how string, got clubReport, err error) {
				if err != nil || (on.whole && (got.Cents != 0 || got.Listed != 0 || got.Moves%2 != 0 || got.ListedMoves%2 != 0)) {
					t.Errorf("%s: got %+v, %v", how, got, err)
					cancel()
				}
			}
			var all, watching sync.WaitGroup
			for _, way := range ways {
				watching.Add(1)
				begun := sync.OnceFunc(watching.Done)
				all.Go(func() {
					var last clubReport
					for got, err := range clubSums.Watch(ctx, way, "club", struct{}{}) {
						begun()
						check("a watch", got, err)
						if got.Moves < last.Moves {
							t.Errorf("got %+v after %+v", got, last)
						}
						last = got
						if got == (clubReport{Moves: 2 * writers * transfers, ListedMoves: 2 * writers * transfers}) {
							return
						}
					}
				})
			}
			watching.Wait()
			for w := range writers {
				all.Go(func() {
					for i := 0; i < transfers && ctx.Err() == nil; i++ {
						from, to := fmt.Sprint("club/", (i+7*w)%20), fmt.Sprint("club/", 20+(3*i+w)%20)
						txn := handles.NewTxn(ways[0], from)
						fillPiggyBank.In(txn, from, -1)
						fillPiggyBank.In(txn, to, 1)
						check("a transfer", clubReport{}, txn.Commit(ctx))
						if w == 0 && i == transfers/2 && len(nodes) > 1 {
							check("Close", clubReport{}, nodes[owner].Close(ctx))
						}
						if w == 0 {
							got, err := clubSums.Call(ctx, ways[i%len(ways)], "club", struct{}{})
							check("a call", got, err)
						}
					}
				})
			}
			all.Wait()

			for users, err := range clubUsers.Watch(grains.WithUser(ctx, "ann"), stays, "club", struct{}{}) {
				request := httptest.NewRequest(http.MethodPost, "http://localhost/PiggyBank/Users?key=club", strings.NewReader("{}"))
				request.Header.Set("Content-Type", "application/json")
				response := httptest.NewRecorder()
				stays.Web(clubUsers.Allow(grains.Anyone)).ServeHTTP(response, request)
				body, _ := io.ReadAll(response.Body)
				if !slices.Equal(users, []string{"ann"}) || !strings.Contains(string(body), `["ann"]`) {
					t.Errorf("the watcher got %q, %v, and HTTP got %s", users, err, body)
				}
				break
			}
		})
	}
}

// BenchmarkQueryMethod measures a write that changes a list of 50 rows and two totals of 200, together with the new
// reply. The time includes the pause between wake-ups, so compare the CPU time.
func BenchmarkQueryMethod(b *testing.B) {
	const clubs, rows = 50, 200
	ctx := b.Context()
	n := openStore(b, 1, quern.Config{Store: quern.StoreEmbedded, Shards: 256, Kinds: []*grains.Kind{piggyBanks()}})[0]
	inEachClub := func(do func(club int) error) {
		var all sync.WaitGroup
		for club := range clubs {
			all.Go(func() {
				if err := do(club); err != nil {
					b.Error(err)
				}
			})
		}
		all.Wait()
	}
	written := 0
	write := func() {
		written++
		inEachClub(func(club int) error {
			_, err := fillPiggyBank.Call(ctx, n, fmt.Sprint(club, "/", written%rows), -int64(written))
			return err
		})
	}
	for range rows {
		write()
	}
	measure := func(name string, reply func(club int) error) {
		inEachClub(reply)
		b.Run(name, func(b *testing.B) {
			began := machine.CPUTime()
			for b.Loop() {
				write()
				inEachClub(reply)
			}
			b.ReportMetric(float64((machine.CPUTime()-began).Microseconds())/float64(b.N*clubs), "cpu-µs/write")
		})
	}
	measure("write only", func(int) error { return nil })
	measure("called", func(club int) error {
		_, err := clubSums.Call(ctx, n, fmt.Sprint(club), struct{}{})
		return err
	})
	var next [clubs]func() (clubReport, error, bool)
	for club := range clubs {
		var stop func()
		next[club], stop = iter.Pull2(clubSums.Watch(ctx, n, fmt.Sprint(club), struct{}{}))
		defer stop()
	}
	measure("watched", func(club int) error {
		_, err, _ := next[club]()
		return err
	})
}

// BenchmarkWatcherDelay measures the time from a write's acknowledgment to the watcher, on three quiet replicated nodes.
func BenchmarkWatcherDelay(b *testing.B) {
	ctx := b.Context()
	nodes := openStore(b, 3, quern.Config{Store: quern.StoreReplicated, Shards: 256, Kinds: []*grains.Kind{piggyBanks()}})
	next, stop := iter.Pull2(clubSums.Watch(ctx, dialNode(b, nodes[0], client.Options{}), "club", struct{}{}))
	defer stop()
	var delays []time.Duration
	next()
	for b.Loop() {
		<-time.After(100 * time.Millisecond) // exceeds the pause between wake-ups
		if _, err := fillPiggyBank.Call(ctx, nodes[1], fmt.Sprint("club/", len(delays)%50), 1); err != nil {
			b.Fatal(err)
		}
		acknowledged := time.Now()
		for n := int64(len(delays) + 1); ; {
			got, err, _ := next()
			if err != nil {
				b.Fatal(err)
			}
			if got == (clubReport{n, n, n, n}) {
				break
			}
		}
		delays = append(delays, time.Since(acknowledged))
	}
	slices.Sort(delays)
	b.ReportMetric(1000*delays[len(delays)/2].Seconds(), "p50-ms")
	b.ReportMetric(1000*delays[len(delays)*9/10].Seconds(), "p90-ms")
}

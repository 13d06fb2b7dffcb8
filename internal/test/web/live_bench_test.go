package web

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

const tenants, salesPerTenant = 500, 200

type sale struct {
	Tenant string
	Cents  int64
}

var (
	setSale       = grains.Write[int64, struct{}]("Sale", "Set")
	salesByTenant = grains.NewIndex[sale, sale]("Sale", "byTenant")
	largestSales  = grains.Read[struct{}, []invoiceRow]("Sale", "List")
	sumOfSales    = grains.Read[struct{}, int64]("Sale", "Sum")
)

func saleKind(runs *atomic.Int64) *grains.Kind {
	return grains.New("Sale",
		grains.OnWrite(setSale, func(s *sale, t *grains.Turn, cents int64) (struct{}, error) {
			*s = sale{grains.Tenant(t.Key()), cents}
			return struct{}{}, nil
		}),
		grains.OnIndex(salesByTenant, func(s *sale) []sale { return []sale{*s} }),
		grains.OnQuery(largestSales, func(_ *sale, q *grains.Query, _ struct{}) (rows []invoiceRow, _ error) {
			runs.Add(1)
			matches, _, err := salesByTenant.Where("Tenant", "=", q.Key()).Page(q, q, grains.Range[sale]{Backward: true}, 50)
			for _, m := range matches {
				rows = append(rows, invoiceRow{m.Key, "Globex Corporation", "open", int(m.State.Cents)})
			}
			return rows, err
		}),
		grains.OnQuery(sumOfSales, func(_ *sale, q *grains.Query, _ struct{}) (int64, error) {
			runs.Add(1)
			return salesByTenant.Where("Tenant", "=", q.Key()).Sum(q, q, "Cents")
		}))
}

// BenchmarkWatchedWrites writes as fast as it can, while each write changes one of 500 lists and one of 500 totals. It
// compares the rates before, while and after 5,000 browsers each watch a list and a total.
func BenchmarkWatchedWrites(b *testing.B) {
	const writers = 256
	var runs, replies, written atomic.Int64
	node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{saleKind(&runs)}, Logger: quiet})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = node.Close(context.WithoutCancel(b.Context())) })
	order := rand.Perm(tenants * salesPerTenant)
	write := func(n int) {
		end := written.Load() + int64(n)
		var all sync.WaitGroup
		for range writers {
			all.Go(func() {
				for cents := written.Add(1); cents <= end; cents = written.Add(1) {
					i := order[int(cents)%len(order)]
					if _, err := setSale.Call(b.Context(), node, fmt.Sprint(i%tenants, "/", i), cents); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		all.Wait()
	}
	measure := func(b *testing.B) {
		b.Helper()
		const round = 20 * writers
		runs.Store(0)
		replies.Store(0)
		before := machine.CPUTime()
		for b.Loop() {
			write(round)
		}
		seconds := b.Elapsed().Seconds()
		b.ReportMetric(float64(b.N*round)/seconds, "writes/s")
		b.ReportMetric(float64(runs.Load())/seconds, "runs/s")
		b.ReportMetric(float64(replies.Load())/seconds, "replies/s")
		b.ReportMetric((machine.CPUTime()-before).Seconds()/seconds, "processors")
	}
	write(len(order))
	b.Run("before", measure)
	b.Run("watched", func(b *testing.B) {
		watchSales(b, node.Web(largestSales.Allow(grains.LoggedIn), sumOfSales.Allow(grains.LoggedIn)), &replies)
		measure(b)
	})
	<-time.After(7 * time.Second) // the windows outlast their watchers
	b.Run("after", measure)
}

// watchSales connects the browsers, and waits for their first replies. It counts all replies.
func watchSales(b *testing.B, api http.Handler, replies *atomic.Int64) {
	b.Helper()
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), r.RemoteAddr))) // one user may not have so many watches
	}))
	b.Cleanup(site.Close)
	var begun sync.WaitGroup
	for i, c := range dial(b, site.Listener.Addr().String(), 10*tenants) {
		begun.Add(1)
		ready := sync.OnceFunc(begun.Done)
		go func() {
			defer ready()
			views := fmt.Appendf(nil, `{"views":[{"path":"/Sale/List?key=%d"},{"path":"/Sale/Sum?key=%[1]d"}]}`, i%tenants)
			got := 0
			readViews(c, views, func() {
				replies.Add(1)
				got++
				if got == 2 {
					ready()
				}
			})
		}()
	}
	begun.Wait()
	if n := replies.Load(); n < 20*tenants {
		b.Fatalf("the browsers have got only %d replies", n)
	}
}

// readViews calls a function for each reply, until the connection is closed. A response lasts a minute.
func readViews(c net.Conn, views []byte, replied func()) {
	for in := bufio.NewReader(c); ; {
		events, err := postOn(c, in, "/views", "application/json", views)
		if err != nil {
			return
		}
		for lines := bufio.NewScanner(events); lines.Scan(); {
			if bytes.Contains(lines.Bytes(), []byte(`"reply"`)) {
				replied()
			}
		}
	}
}

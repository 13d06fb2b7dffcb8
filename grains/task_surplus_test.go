package grains_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// A webPage has the number N. The pages form a tree, in which each links to ten more, up to the number Last.
type webPage struct {
	N, Last int
	Pad     string
}

// A crawler adds up the numbers of the pages that it has visited.
type crawler struct{ Visited, Sum, Alerts int }

var (
	beginCrawl   = grains.Write[webPage, int]("Crawler", "Begin")
	queuePages   = grains.Write[int, int]("Crawler", "Queue")
	orderCrawler = grains.Write[string, int]("Crawler", "Order")
	showCrawler  = grains.Read[int, crawler]("Crawler", "Show")
	fetchPage    = grains.NewTask[webPage, int]("Crawler", "Fetch")
	alertOwner   = grains.NewTask[int, int]("Crawler", "Alert")
)

// fewTasks lets a grain keep ten tasks of a name in memory.
var fewTasks = actors.MailLimits{Inbox: 40, Page: 8}

// crawlers is a node of one shard.
type crawlers struct {
	*rig

	fetches atomic.Int64
	// An attempt takes a second, and lasts until that many have begun.
	together atomic.Int64
}

func (c *crawler) order(t *grains.Turn, what string) (int, error) {
	switch what {
	case "alert":
		alertOwner.Start(t, 0)
	case "delete":
		t.Delete()
	case "cancel":
		t.DeleteAndCancel()
	case "purge":
		t.Purge()
	case "expire":
		t.ExpireAt(t.Now().Add(time.Millisecond))
	}
	return 0, nil
}

func (c *crawler) visit(t *grains.Turn, r grains.Result[webPage, int]) error {
	page := r.Request
	c.Visited++
	c.Sum += page.N
	for n := 10*page.N + 1; n <= min(10*page.N+10, page.Last); n++ {
		fetchPage.Start(t, webPage{n, page.Last, page.Pad})
	}
	return r.Err
}

func newCrawlers(t *testing.T, cfg actors.Config) *crawlers {
	t.Helper()
	n := new(crawlers)
	n.rig = newRigWith(t, cfg, grains.New("Crawler",
		grains.OnWrite(beginCrawl, func(_ *crawler, t *grains.Turn, root webPage) (int, error) {
			fetchPage.Start(t, root)
			return 0, nil
		}),
		grains.OnWrite(queuePages, func(c *crawler, t *grains.Turn, pages int) (int, error) {
			c.Alerts++ // so that the grain exists
			for i := range pages {
				fetchPage.Start(t, webPage{N: i})
			}
			return 0, nil
		}),
		grains.OnWrite(orderCrawler, (*crawler).order),
		grains.OnTask(fetchPage, func(t *grains.TaskTurn, _ webPage) (int, error) {
			n.fetches.Add(1)
			letPass(time.Second)
			for n.fetches.Load() < n.together.Load() && t.Err() == nil {
				letPass(time.Second)
			}
			return 0, t.Err()
		}, (*crawler).visit),
		grains.OnTask(alertOwner, func(*grains.TaskTurn, int) (int, error) { return 0, nil },
			func(c *crawler, _ *grains.Turn, _ grains.Result[int, int]) error {
				c.Alerts++
				return nil
			}),
		grains.OnRead(showCrawler, func(c *crawler, _ *grains.View, _ int) (crawler, error) { return *c, nil })))
	return n
}

func (n *crawlers) check(_ int, err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *crawlers) show() crawler {
	n.t.Helper()
	c, err := showCrawler.Call(n.t.Context(), n, "k", 0)
	n.check(0, err)
	return c
}

// wantPages waits until the pages up to a number have each been visited once.
func (n *crawlers) wantPages(last int) {
	n.t.Helper()
	for i := 0; i < 300 && n.show().Visited <= last; i++ {
		bubble.Pass(time.Second)
	}
	bubble.Pass(time.Minute)
	if c := n.show(); c.Visited != last+1 || c.Sum != last*(last+1)/2 {
		n.t.Errorf("the crawl of %d pages has got to %+v", last+1, c)
	}
}

// The open pages of this crawl are larger than the limit on a grain's tasks in memory.
func TestCrawlOfTasksEnds(t *testing.T) {
	t.Parallel()
	for name, newStore := range bushStores {
		bubble.Subtest(t, name, func(t *testing.T) {
			const last = 800
			n := newCrawlers(t, actors.Config{Store: newStore()})
			n.check(beginCrawl.Call(t.Context(), n, "k", webPage{Last: last, Pad: strings.Repeat("x", 60<<10)}))
			n.wantPages(last)
		})
	}
}

// Each of these grains has more open pages than the whole node has memory.
func TestManyCrawlsShareTheBudget(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "twelve", func(t *testing.T) {
		const crawls, last, budget = 12, 110, 4 << 20
		set := metrics.NewSet()
		n := newCrawlers(t, actors.Config{Store: durableStore(), MemoryBudget: budget, TaskLimit: 20, Metrics: set})
		for i := range crawls {
			n.check(beginCrawl.Call(t.Context(), n, fmt.Sprint("k", i), webPage{Last: last, Pad: strings.Repeat("x", 40<<10)}))
		}
		most := 0.0
		for i := 0; i < 300 && n.fetches.Load() < crawls*(last+1); i++ {
			bubble.Pass(time.Second)
			most = max(most, set.GetOrCreateGauge("quern_shard_resident_bytes", nil).Get()/budget)
		}
		if most > 3 || n.fetches.Load() != crawls*(last+1) {
			t.Errorf("the grains have taken %.1f times the budget, for %d fetches", most, n.fetches.Load())
		}
	})
}

func TestSurplusTasksSurviveCrashes(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		bubble.Subtest(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			const last = 400
			random, store := rand.New(rand.NewPCG(seed, 0)), durableStore()
			limits := actors.MailLimits{Inbox: 20 + random.IntN(80), Page: 1 + random.IntN(20)}
			n := newCrawlers(t, actors.Config{Store: store, Mail: limits})
			n.check(beginCrawl.Call(t.Context(), n, "k", webPage{Last: last}))
			for range 8 {
				bubble.Pass(time.Duration(random.IntN(3000)) * time.Millisecond)
				if inMemory := len(n.messages("Crawler", "k")); inMemory > limits.Inbox/4+limits.Page+1 {
					t.Errorf("%d tasks are in memory, with the limits %+v", inMemory, limits)
				}
				n.rt.LosePower()
			}
			n.wantPages(last)
			if left := storedMessages(t, store); left != 0 {
				t.Errorf("%d messages are stored", left)
			}
		})
	}
}

func TestSurplusTasksHoldUpNoOtherTask(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "an alert", func(t *testing.T) {
		n := newCrawlers(t, actors.Config{Store: durableStore(), Mail: fewTasks})
		n.check(queuePages.Call(t.Context(), n, "k", 200))
		n.check(orderCrawler.Call(t.Context(), n, "k", "alert"))
		bubble.Pass(100 * time.Millisecond)
		if c := n.show(); c.Alerts != 2 || n.fetches.Load() != 10 {
			t.Errorf("the crawler is %+v after %d fetches", c, n.fetches.Load())
		}
	})
	bubble.Subtest(t, "the tasks that wait for them", func(t *testing.T) {
		limits := fewTasks
		limits.Stuck = time.Second
		n := newCrawlers(t, actors.Config{Store: durableStore(), Mail: limits})
		n.together.Store(50)
		n.check(queuePages.Call(t.Context(), n, "k", 50))
		n.wantPages(49)
		if fetches := n.fetches.Load(); fetches != 50 {
			t.Errorf("50 tasks took %d attempts", fetches)
		}
	})
}

func TestSurplusTasksFollowTheEndOfTheirGrain(t *testing.T) {
	t.Parallel()
	const pages, running = 200, 10
	for order, left := range map[string]int{"cancel": 0, "purge": 0, "expire": pages} {
		for _, crashes := range []bool{false, true} {
			bubble.Subtest(t, fmt.Sprint(order, ", crashes: ", crashes), func(t *testing.T) {
				store := durableStore()
				n := newCrawlers(t, actors.Config{Store: store, Mail: fewTasks})
				n.check(queuePages.Call(t.Context(), n, "k", pages))
				bubble.Pass(100 * time.Millisecond)
				if order == "expire" {
					n.check(orderCrawler.Call(t.Context(), n, "k", order))
					bubble.Pass(200 * time.Millisecond)
				} else {
					n.pause() // the pages are read all the same
					n.check(orderCrawler.Call(t.Context(), n, "k", order))
				}
				exported, err := n.rt.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Crawler", Limit: 10})
				n.check(0, err)
				tasks := 0
				for _, key := range exported.GetKeys() {
					for _, m := range key.GetMessages() {
						tasks++
						if !m.GetTask().GetAfterExpiry() || m.GetDueAtMs() == 0 {
							t.Fatalf("the export has %v", m)
						}
					}
				}
				if crashes {
					n.rt.LosePower()
				}
				n.resume()
				bubble.Pass(5 * time.Minute)
				if got := int(n.fetches.Load()); tasks != left || got < left || got > left+running {
					t.Errorf("%d tasks were exported, and %d have run; want %d", tasks, got, left)
				}
				if c, stored := n.show(), storedMessages(t, store); c != (crawler{}) || stored != 0 {
					t.Errorf("the crawler is %+v, and %d messages are stored", c, stored)
				}
				n.check(queuePages.Call(t.Context(), n, "k", pages))
				n.wantPages(pages - 1)
			})
		}
	}
}

// Each result of such a task makes the grain expire again, which must not cost a write of all the others.
func TestTasksOfAnExpiredGrainAreMarkedOnce(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "a crawl", func(t *testing.T) {
		const last = 400
		store := durableStore()
		var written atomic.Int64
		store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			n, _ := inboxChanges(c)
			written.Add(int64(n))
			return c.Do()
		})
		n := newCrawlers(t, actors.Config{Store: store, Mail: actors.MailLimits{Inbox: 40, Page: 200}})
		n.check(beginCrawl.Call(t.Context(), n, "k", webPage{Last: last}))
		bubble.Pass(2500 * time.Millisecond)
		n.check(orderCrawler.Call(t.Context(), n, "k", "expire"))
		bubble.Pass(5 * time.Minute)
		if c := n.show(); c != (crawler{}) || n.fetches.Load() != last+1 || written.Load() > 5*last {
			t.Errorf("the crawler is %+v after %d fetches, and %d writes of messages", c, n.fetches.Load(), written.Load())
		}
	})
}

// An operator has dropped the first tasks, and the pause keeps the others from taking their places.
func TestDeletionIsRefusedForSurplusTasks(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "only surplus tasks", func(t *testing.T) {
		n := newCrawlers(t, actors.Config{Store: durableStore(), Mail: fewTasks})
		n.pause()
		n.check(queuePages.Call(t.Context(), n, "k", 50))
		for _, msg := range n.messages("Crawler", "k")[:10] {
			_, err := n.raw("Crawler", invoke.GrainDrop, "k", "", quernv1.Encoding_ENCODING_JSON, `"`+msg.ID+`"`)
			n.check(0, err)
		}
		_, err := orderCrawler.Call(t.Context(), n, "k", "delete")
		if err == nil || !strings.Contains(err.Error(), "would cancel the task Crawler/Fetch") {
			t.Errorf("the deletion got %v", err)
		}
	})
}

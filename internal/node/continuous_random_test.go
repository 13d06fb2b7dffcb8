package node_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	walletCount = 6
	// longestPayment is the longest delay of a payment's message.
	longestPayment = 3 * time.Second
)

type remittance struct {
	To     string
	Amount int
	Delay  time.Duration
}

var (
	payOut    = grains.Write[remittance, int]("Wallet", "PayOut")
	payIn     = grains.Write[int, int]("Wallet", "PayIn")
	walletSum = grains.Read[struct{}, int]("Wallet", "Balance")
	wallets   = grains.New("Wallet",
		grains.OnWrite(payOut, func(sum *int, t *grains.Turn, p remittance) (int, error) {
			*sum -= p.Amount
			payIn.Send(t, p.To, p.Amount, grains.After(p.Delay))
			return *sum, nil
		}),
		grains.OnWrite(payIn, func(sum *int, _ *grains.Turn, amount int) (int, error) {
			*sum += amount
			return *sum, nil
		}),
		grains.OnRead(walletSum, func(sum *int, _ *grains.View, _ struct{}) (int, error) { return *sum, nil }),
	)
)

// paid is a payment that has been acknowledged, with the balances after it and all earlier ones.
type paid struct {
	began, ended time.Time
	balances     [walletCount]int
}

// payments makes one payment after another, and checks restores against them.
type payments struct {
	*archive
	*rand.Rand

	all []paid
}

// pay makes some payments, with pauses between them.
func (p *payments) pay(to handles.Invoker, count int) {
	p.Helper()
	for range count {
		var next paid
		if len(p.all) > 0 {
			next = p.all[len(p.all)-1]
		}
		from, into, amount := p.IntN(walletCount), p.IntN(walletCount), 1+p.IntN(1000)
		next.balances[from] -= amount
		next.balances[into] += amount
		in := remittance{To: fmt.Sprint(into), Amount: amount, Delay: time.Duration(p.IntN(2)) * longestPayment}
		next.began = time.Now()
		for tries := 1; ; tries++ {
			ctx, cancel := context.WithTimeout(p.Context(), 10*time.Second)
			_, err := payOut.IdempotencyKey(fmt.Sprint(len(p.all))).Call(ctx, to, fmt.Sprint(from), in)
			cancel()
			if err == nil {
				break
			}
			if tries == 20 {
				p.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		next.ended = time.Now()
		p.all = append(p.all, next)
		time.Sleep(time.Duration(1+p.IntN(600)) * time.Millisecond)
	}
}

// check restores the latest time and some random ones. Once the messages have arrived, each store must have
// exactly the payments before its time, apart from one that was in progress.
func (p *payments) check(restores int) {
	p.Helper()
	for i := range restores {
		var at time.Time
		last := len(p.all) - 1
		if i > 0 {
			last = p.IntN(len(p.all) - 2)
			between := p.all[last+1].ended.Sub(p.all[last].ended)
			at = p.all[last].ended.Add(time.Duration(p.Int64N(int64(between))))
		}
		data, _ := p.restore("/backups", at)
		n := p.open(data)
		p.must(n.ResumeGrains(p.Context()))
		p.pass(2 * longestPayment)
		var got [walletCount]int
		for key := range got {
			var err error
			got[key], err = walletSum.Call(p.Context(), n, fmt.Sprint(key), struct{}{})
			p.must(err)
		}
		begun := i > 0 && p.all[last+1].began.UnixMilli() <= at.UnixMilli()
		if got != p.all[last].balances && (!begun || got != p.all[last+1].balances) {
			p.Errorf("at %v, after payment %d: the balances are %v, want %v", at, last, got, p.all[last].balances)
		}
		p.must(n.Close(p.Context()))
	}
}

func newPayments(t *testing.T, seed uint64) *payments {
	t.Helper()
	return &payments{archive: &archive{T: t, disk: vfs.NewMem(), kinds: []*grains.Kind{wallets}}, Rand: rand.New(rand.NewPCG(seed, 0))}
}

// TestRestoreRandomTimes pays through outages, restarts, backups and compactions of a single node.
func TestRestoreRandomTimes(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 1) {
		synctest.Test(t, func(t *testing.T) {
			p := newPayments(t, seed)
			n := p.open("/data", continuously)
			p.pay(n, 5)
			for _, fault := range p.Perm(4) {
				switch fault {
				case 0:
					n.down.Store(true)
					p.pay(n, 10)
					n.down.Store(false)
				case 1: // the node stops without shipping its last commits
					n.down.Store(true)
					p.pay(n, 2)
					p.must(n.Close(t.Context()))
					n = p.open("/data", continuously)
				case 2:
					_, err := n.Backup(t.Context(), "/backups")
					p.must(err)
				default:
					_, err := n.CompactStore(t.Context(), new(quernv1.MaintenanceServiceCompactRequest))
					p.must(err)
				}
				p.pay(n, 5)
			}
			p.pass(time.Second)
			n.down.Store(true)
			p.check(6)
		})
	}
}

// TestRestoreRandomTimesOfACluster kills each node in turn, and so also the leader and the node that ships.
func TestRestoreRandomTimesOfACluster(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 1) {
		inMembers(t, node.StoreReplicated, func(w *members) {
			p := newPayments(w.T, seed)
			var down [4]atomic.Bool
			for i := range down {
				w.disks[i] = p.connect(&down[i])
			}
			w.kinds = p.kinds
			w.adjust = func(c *node.Config) {
				continuously(c)
				c.DataDir = "/" + c.Node
			}
			all := w.openAll("", "", "")
			w.pass(20 * time.Second)
			for _, victim := range p.Perm(3) {
				survivor := all[(victim+1)%3]
				p.pay(survivor, 5)
				down[victim+1].Store(true)
				p.pay(survivor, 3)
				all[victim].Kill()
				p.pay(survivor, 15)
				down[victim+1].Store(false)
				var err error
				all[victim], err = w.open(victim+1, "")
				p.must(err)
			}
			_, err := all[p.IntN(3)].Backup(w.Context(), "/backups")
			p.must(err)
			p.pay(all[0], 3)
			w.pass(20 * time.Second)
			for i, n := range all {
				down[i+1].Store(true)
				n.Kill()
			}
			p.check(5)
		})
	}
}

//go:build system || long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const (
	// The first constant is the number of payers, which are the goroutines that make payments. The
	// second is the number of accounts that each payer owns. Every account pays the accounts that
	// follow it in numerical order, and the third constant says how many.
	payers, accountsEach, payees = 32, 4, 4
	allAccounts                  = payers * accountsEach
)

// bankShards is the number of shards of a bank.
var bankShards = tier.Size(16, 64)

// payEvery is the shortest time between two payments of one payer.
var payEvery = tier.Size(400*time.Millisecond, 40*time.Millisecond)

func account(n int) string { return fmt.Sprint("account", n%allAccounts) }

// A pair is the source and destination of a payment.
type pair struct{ from, to string }

// A life identifies one process of a node.
type life struct {
	node   string
	number int // counts the processes of that node
}

// A tenure identifies a period in which one process owns a shard. The period may span several
// epochs.
type tenure struct {
	life

	shard uint32
}

// A bank is a cluster whose accounts pay each other. The payers' goroutines call the methods pay
// and Invoke, and the test's goroutine calls all other methods.
type bank struct {
	*testCluster

	programs map[int]string // the program that each node runs at its next start
	client   *client.Client
	stop     chan struct{} // closed to stop the payers
	paying   sync.WaitGroup
	retries  atomic.Int64

	mu      sync.Mutex // guards the fields below
	acked   map[pair]int64
	failure error           // the first error that stopped a payer
	lives   map[string]life // each node's latest process
	epochs  map[tenure]map[uint64]bool
}

func (b *bank) startPayers() {
	b.t.Helper()
	var err error
	b.client, err = client.Dial(soon(b.t), b.addresses())
	b.check(err)
	b.stop = make(chan struct{})
	b.acked = make(map[pair]int64)
	b.epochs = make(map[tenure]map[uint64]bool)
	ctx := b.t.Context()
	b.t.Cleanup(func() {
		b.paying.Wait() // the payers exit because ctx has ended
		_ = b.client.Close()
	})
	for payer := range payers {
		chance := rand.New(rand.NewPCG(b.chance.Uint64(), 0))
		b.paying.Go(func() {
			tick := time.NewTicker(payEvery)
			defer tick.Stop()
			for {
				select {
				case <-b.stop:
					return
				case <-tick.C:
				}
				from := payer*accountsEach + chance.IntN(accountsEach)
				if err := b.pay(ctx, pair{account(from), account(from + 1 + chance.IntN(payees))}); err != nil {
					b.mu.Lock()
					defer b.mu.Unlock()
					if b.failure == nil {
						b.failure = err
					}
					return
				}
			}
		})
	}
}

// stopPayers stops the payers and waits for their payments in flight.
func (b *bank) stopPayers() {
	close(b.stop)
	b.paying.Wait()
}

// pay makes the next payment of a pair.
func (b *bank) pay(ctx context.Context, p pair) error {
	b.mu.Lock()
	due := b.acked[p] + 1
	b.mu.Unlock()
	if err := b.send(ctx, p, due); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.acked[p] = due
	return nil
}

// send makes or repeats the payment with the given number. The call is retried under the same
// idempotency key until the payment is acknowledged, so no payment is left with an unknown outcome.
func (b *bank) send(ctx context.Context, p pair, due int64) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		number, err := ledger.Pay.IdempotencyKey(fmt.Sprint(p.to, "/", due)).Call(ctx, b, p.from, p.to)
		if err == nil && number != due {
			return fmt.Errorf("payment %d from %s to %s was acknowledged as number %d", due, p.from, p.to, number)
		}
		if err == nil {
			return nil
		}
		if f, ok := errors.AsType[*failure.Error](err); !ok || ctx.Err() != nil || (!f.Retryable() && f.Outcome() != failure.Unknown) {
			return fmt.Errorf("payment %d from %s to %s: %w", due, p.from, p.to, err)
		}
		b.retries.Add(1)
		time.Sleep(payEvery)
	}
}

// Invoke implements handles.Invoker. It records which process replied for the shard, and in which
// epoch.
func (b *bank) Invoke(ctx context.Context, op *handles.Operation) error {
	if err := b.client.Invoke(ctx, op); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	t := tenure{b.lives[op.Origin.Node], op.Origin.Shard}
	if b.epochs[t] == nil {
		b.epochs[t] = make(map[uint64]bool)
	}
	b.epochs[t][op.Origin.Epoch] = true
	return nil
}

// beginLife records that a node is starting a new process.
func (b *bank) beginLife(node string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lives[node] = life{node, b.lives[node].number + 1}
}

// returns lists the shards that were observed to return to a process that had owned them
// before.
func (b *bank) returns() (all []tenure) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for t, epochs := range b.epochs {
		if len(epochs) > 1 {
			all = append(all, t)
		}
	}
	return all
}

// acknowledged returns the number of acknowledged payments for each pair. The test fails
// immediately if a payer has failed.
func (b *bank) acknowledged() map[pair]int64 {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.check(b.failure)
	return maps.Clone(b.acked)
}

// total returns the number of all acknowledged payments.
func (b *bank) total() (sum int64) {
	b.t.Helper()
	for _, n := range b.acknowledged() {
		sum += n
	}
	return sum
}

// awaitPayments waits until n more payments have been acknowledged. The wait cannot last forever,
// because a payer that gets no reply fails the test.
func (b *bank) awaitPayments(n int64) {
	b.t.Helper()
	for due := b.total() + n; b.total() < due; {
		hold(b.t, payEvery)
	}
}

// audit waits until all payments that were acknowledged before the call have arrived. The test
// fails immediately if a payment arrives twice, out of order or not at all.
func (b *bank) audit() {
	b.t.Helper()
	acked := b.acknowledged()
	for end := time.Now().Add(patience); ; hold(b.t, 200*time.Millisecond) {
		arrived, wrong := b.arrived()
		if len(wrong) > 0 {
			b.t.Fatalf("payments were lost, repeated or reordered at %d of %d accounts: %s", len(wrong), allAccounts, slices.Sorted(maps.Values(wrong))[0])
		}
		var missing int64
		var example pair
		for p, n := range acked {
			if arrived[p] < n {
				missing, example = missing+n-arrived[p], p
			}
		}
		if missing == 0 {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("%d acknowledged payments have not arrived after %v: %s has %d of %d from %s",
				missing, patience, example.to, arrived[example], acked[example], example.from)
		}
	}
}

// arrived reads all accounts. It returns the number of payments that have arrived for each
// pair, and the violations that each account has recorded.
func (b *bank) arrived() (arrived map[pair]int64, wrong map[string]string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), patience)
	defer cancel()
	arrived, wrong = make(map[pair]int64), make(map[string]string)
	for n := range allAccounts {
		a, err := ledger.Get.Call(ctx, b.client, account(n), struct{}{})
		b.check(err)
		for from, count := range a.Received {
			arrived[pair{from, account(n)}] = count
		}
		if a.Wrong != "" {
			wrong[account(n)] = a.Wrong
		}
	}
	return arrived, wrong
}

// newBank starts three nodes that run the named program, and then starts the payers.
func newBank(t *testing.T, s setting, program string) *bank {
	t.Helper()
	b := &bank{programs: map[int]string{1: program, 2: program, 3: program}, lives: make(map[string]life)}
	s.nodes, s.consul = len(b.programs), true
	s.program = func(node int, args []string) *exec.Cmd {
		b.beginLife(clusterproc.Name(node))
		// Drop "serve", because the program has no subcommands. Use few shards, so that each shard
		// carries many messages.
		path, env := filepath.Join(built, b.programs[node]), clusterproc.Environ()
		if b.programs[node] == parallelBank {
			path, env = os.Args[0], append(env, parallelEnv+"=1")
		}
		cmd := exec.CommandContext(t.Context(), path, append(args[1:], "--shards", strconv.Itoa(bankShards))...)
		cmd.Env = env
		return cmd
	}
	b.testCluster = newTestCluster(t, s)
	if s.replicated {
		b.votes()
	}
	b.startPayers()
	return b
}

// restart starts a stopped node, and waits until the node has its share of the shards.
func (b *bank) restart(node int) {
	b.t.Helper()
	b.start(node)
	b.check(b.cluster.Ready(soon(b.t), node))
	b.away = 0
	b.settle()
}

//go:build system || long

package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// A game is a workload for an example program, with a quantity that must be conserved.
type game interface {
	http.Handler // serves the example's calls to external services

	// start is called before the first kill.
	start(ctx context.Context, t *testing.T, c *client.Client)
	// play performs one operation. The argument id is unique to that operation.
	play(ctx context.Context, t *testing.T, c *client.Client, id string, chance *rand.Rand)
	// count returns the actual and the expected quantity. The actual quantity may be too low
	// while messages are in flight.
	count(ctx context.Context, t *testing.T, c *client.Client) (got, want int64)
}

// TestKillExamples repeatedly kills the example programs whose grains send messages, while clients
// call those programs. Nothing that a message carries may be lost or duplicated.
func TestKillExamples(t *testing.T) {
	t.Parallel()
	for name, g := range map[string]game{"../../../examples/bank": &banking{charged: make(map[string]int64)}, "./testdata/cart": new(shopping)} {
		t.Run(filepath.Base(name), func(t *testing.T) {
			t.Parallel()
			killExample(t, name, g)
		})
	}
}

func killExample(t *testing.T, name string, g game) {
	t.Helper()
	binary := filepath.Join(t.TempDir(), filepath.Base(name))
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", binary, name)
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // as in other builds, whose cached packages it then shares
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	chance := chance(t)
	data, listen := dataFolder(t), addr(t)
	cards := httptest.NewServer(g)
	defer cards.Close()
	begin := func() *nodeproc.Process {
		cmd := exec.CommandContext(t.Context(), binary, "--data", data, "--listen", listen, "--http", "127.0.0.1:0", "--shards", "16")
		cmd.Env = append(os.Environ(), "CARDS_URL="+cards.URL)
		node := run(t, data, cmd)
		ready(t, node)
		return node
	}
	node := begin()
	c := dial(t, listen)
	g.start(ctx, t, c)

	kills, plays, over := tier.Size(3, 60), new(atomic.Int64), make(chan struct{})
	var players sync.WaitGroup
	for player := range 4 {
		own := rand.New(rand.NewPCG(chance.Uint64(), 0))
		players.Go(func() {
			for n := 0; !isClosed(over) && !t.Failed(); n++ {
				g.play(ctx, t, c, fmt.Sprint(player, "-", n), own)
				plays.Add(1)
			}
		})
	}
	for range kills {
		for enough := plays.Load() + 1 + chance.Int64N(200); plays.Load() < enough && !t.Failed(); {
			pause(ctx)
		}
		node.Kill()
		node = begin()
	}
	close(over)
	players.Wait()
	for range 2 { // count twice; the second count must come from the disk
		awaitCount(ctx, t, c, g)
		node.Kill()
		node = begin()
	}
	t.Logf("%d plays", plays.Load())
	stop(t, node)
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitCount waits until all messages have arrived.
func awaitCount(ctx context.Context, t *testing.T, c *client.Client, g game) {
	t.Helper()
	for {
		got, want := g.count(ctx, t, c)
		if got == want {
			return
		}
		if got > want || ctx.Err() != nil || t.Failed() {
			t.Fatalf("there are %d, want %d", got, want)
		}
		pause(ctx)
	}
}

// answered retries a call until the call's outcome is known. The result is nil or the handler's
// refusal. Any other error that is not retryable fails the test.
func answered(ctx context.Context, t *testing.T, call func(ctx context.Context) error) error {
	t.Helper()
	for {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := call(attempt)
		cancel()
		var f *failure.Error
		switch {
		case err == nil, errors.Is(err, failure.Refused):
			return err
		case ctx.Err() != nil, !errors.As(err, &f), !f.Retryable() && f.Outcome() == failure.NotDone:
			t.Error(err)
			return err
		}
		pause(ctx)
	}
}

// This workload tops up accounts from cards, and transfers the money between the accounts.
type banking struct {
	mu        sync.Mutex
	charged   map[string]int64 // by idempotency key; guarded by mu
	withdrawn atomic.Int64
}

// ServeHTTP simulates the card company.
func (b *banking) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	cents, err := strconv.ParseInt(r.FormValue("cents"), 10, 64)
	if err != nil || cents%5 == 0 {
		w.WriteHeader(http.StatusPaymentRequired)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charged[r.Header.Get("Idempotency-Key")] = cents
}

func (*banking) start(ctx context.Context, t *testing.T, c *client.Client) {
	t.Helper()
	_ = answered(ctx, t, func(ctx context.Context) error { // so that some transfers are refused and return to their senders
		_, err := bankv1.AccountAt(c, customer(0)).Close(ctx, &bankv1.CloseRequest{})
		return err
	})
}

func (b *banking) play(ctx context.Context, t *testing.T, c *client.Client, id string, chance *rand.Rand) {
	t.Helper()
	account, cents, what := bankv1.AccountAt(c, customer(chance.Int())).IdempotencyKey(id), chance.Uint32N(100), chance.IntN(6)
	err := answered(ctx, t, func(ctx context.Context) (err error) {
		switch what {
		case 0:
			_, err = account.Withdraw(ctx, &bankv1.WithdrawRequest{Cents: cents})
		case 1, 2:
			_, err = account.TopUp(ctx, &bankv1.TopUpRequest{Cents: cents})
		default:
			_, err = account.Transfer(ctx, &bankv1.TransferRequest{To: customer(int(cents)), Cents: cents})
		}
		return err
	})
	if what == 0 && err == nil {
		b.withdrawn.Add(int64(cents))
	}
}

func (b *banking) count(ctx context.Context, t *testing.T, c *client.Client) (got, want int64) {
	t.Helper()
	for i := range customers {
		_ = answered(ctx, t, func(ctx context.Context) error {
			balance, err := bankv1.AccountAt(c, customer(i)).Get(ctx, &bankv1.GetRequest{})
			got += balance.GetCents()
			return err
		})
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, cents := range b.charged {
		want += cents
	}
	return got, want - b.withdrawn.Load()
}

// These types and methods declare the API of testdata/cart, as a caller would.
type (
	pieces struct {
		Article string
		N       uint32
	}
	shoppingCart struct{ Pieces map[string]uint32 }
)

var (
	putStock  = grains.Write[uint32, uint32]("Stock", "Put")
	leftStock = grains.Read[struct{}, uint32]("Stock", "Left")
	addPieces = grains.Write[pieces, struct{}]("Cart", "Add")
	buyCart   = grains.Write[struct{}, map[string]uint32]("Cart", "Buy")
	lookCart  = grains.Read[struct{}, shoppingCart]("Cart", "Look")
)

const (
	articles, customers = 4, 6
	delivered           = 2000 // the initial stock of each article
)

func article(n int) string  { return fmt.Sprint("article-", n%articles) }
func customer(n int) string { return fmt.Sprint("customer-", n%customers) }

// This workload moves articles from the stock into carts, and checks out some of the carts.
type shopping struct {
	http.Handler // never called

	bought atomic.Int64
}

func (s *shopping) start(ctx context.Context, t *testing.T, c *client.Client) {
	t.Helper()
	for i := range articles {
		_ = answered(ctx, t, func(ctx context.Context) error {
			_, err := putStock.IdempotencyKey("delivery").Call(ctx, c, article(i), delivered)
			return err
		})
	}
}

func (s *shopping) play(ctx context.Context, t *testing.T, c *client.Client, id string, chance *rand.Rand) {
	t.Helper()
	who, what := customer(chance.Int()), pieces{article(chance.Int()), chance.Uint32N(20)}
	if chance.IntN(4) > 0 {
		_ = answered(ctx, t, func(ctx context.Context) error {
			_, err := addPieces.IdempotencyKey(id).Call(ctx, c, who, what)
			return err
		})
		return
	}
	var bought map[string]uint32
	_ = answered(ctx, t, func(ctx context.Context) (err error) {
		bought, err = buyCart.IdempotencyKey(id).Call(ctx, c, who, struct{}{})
		return err
	})
	for _, n := range bought {
		s.bought.Add(int64(n))
	}
}

// count reads the carts before the stock, so that an item that moves from the stock to a cart
// between the two reads is not counted twice.
func (s *shopping) count(ctx context.Context, t *testing.T, c *client.Client) (got, want int64) {
	t.Helper()
	got = s.bought.Load()
	for i := range customers {
		_ = answered(ctx, t, func(ctx context.Context) error {
			cart, err := lookCart.Call(ctx, c, customer(i), struct{}{})
			for _, n := range cart.Pieces {
				got += int64(n)
			}
			return err
		})
	}
	for i := range articles {
		_ = answered(ctx, t, func(ctx context.Context) error {
			left, err := leftStock.Call(ctx, c, article(i), struct{}{})
			got += int64(left)
			return err
		})
	}
	return got, articles * delivered
}

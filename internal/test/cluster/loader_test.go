//go:build system || long

package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// These settings apply to all loaders.
const (
	keys  = 1000
	locks = 50
	// lockTTL is the lease duration of the locks. Loaders release each lock immediately after
	// acquiring it.
	lockTTL = 3 * time.Second
	// grace is how long the operations in flight may continue after a window of load ends.
	grace = time.Second
	// maxOutstanding limits a loader's operations in flight. At the limit, the loader skips
	// operations that become due.
	maxOutstanding = 8000
)

// opTimeout is the timeout of an operation. It must outlast a takeover, also on a busy machine,
// because an operation that times out is not retried and may hide a repeated write.
var opTimeout = tier.Size(patience, 8*time.Second)

func counterKey(i uint32) string { return "cluster:" + strconv.Itoa(int(i)) }
func lockKey(i uint32) string    { return "lock:" + strconv.Itoa(int(i)) }

// loaderConfig is the configuration that a loader receives when it starts.
type loaderConfig struct {
	Side uint8  `json:"side"`
	Own  string `json:"own"` // the address of the node on the loader's side
	All  string `json:"all"` // the addresses of all nodes, comma-separated
	Rate int    `json:"rate"`
	Seed uint64 `json:"seed"`
}

// A loader runs the two clients of one side. One client knows only the node on that side, and the
// other knows all nodes. The loader reads commands from stdin, and replies to each with one line.
type loader struct {
	config  loaderConfig
	clients [2]*client.Client
	owners  atomic.Uint64 // generates the names of lock owners
	seen    [16]atomic.Int64
	under   atomic.Int64 // the number of operations in flight

	mu  sync.Mutex
	ops []clusterproc.Op // guarded by mu
}

func loaderMain(config string) int {
	l := new(loader)
	if err := json.Unmarshal([]byte(config), &l.config); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for i, target := range []string{l.config.Own, l.config.All} {
		c, err := client.Dial(ctx, target)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer c.Close()
		l.clients[i] = c
	}
	fmt.Fprintln(os.Stdout, "ready")
	if err := l.follow(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// follow executes commands until stdin is closed.
func (l *loader) follow() error {
	var stop func() error
	var ebb func() string
	commands := bufio.NewScanner(os.Stdin)
	for commands.Scan() {
		word, rest, _ := strings.Cut(commands.Text(), " ")
		answer := "ok"
		switch word {
		case "begin":
			stop = l.begin(rest)
		case "end":
			if err := stop(); err != nil {
				return err
			}
		case "flood":
			ebb = flood(l.clients[1])
		case "ebb":
			answer = ebb()
		case "seen":
			answer = ""
			for node := range l.seen {
				answer += strconv.FormatInt(l.seen[node].Load(), 10) + " "
			}
		}
		fmt.Fprintln(os.Stdout, answer)
	}
	return commands.Err()
}

// begin starts the load. The returned function ends the load, waits for the operations in flight,
// and writes all operations to the given file.
func (l *loader) begin(file string) (stop func() error) {
	quit, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		l.run(quit)
	}()
	return func() error {
		close(quit)
		<-ended
		l.mu.Lock()
		defer l.mu.Unlock()
		f, err := os.Create(file)
		if err != nil {
			return err
		}
		defer f.Close()
		w := clusterproc.NewOpWriter(f)
		for i := range l.ops {
			if err := w.Write(&l.ops[i]); err != nil {
				return err
			}
		}
		l.ops = nil
		return w.Flush()
	}
}

// run sends operations at a fixed rate until the given channel is closed, regardless of how long
// earlier operations take. The method returns once every operation has finished or been canceled.
func (l *loader) run(quit <-chan struct{}) {
	random := rand.New(rand.NewPCG(l.config.Seed, l.owners.Add(1)))
	every := time.Second / time.Duration(l.config.Rate)
	due := clusterproc.Now()
	ticker := time.NewTicker(max(every, 2*time.Millisecond)) // the idle ticks of many loaders would starve the nodes
	defer ticker.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var all sync.WaitGroup
	defer func() {
		timer := time.AfterFunc(grace, cancel)
		defer timer.Stop()
		all.Wait()
	}()
	for {
		for ; due <= clusterproc.Now(); due += int64(every) {
			if l.under.Load() > maxOutstanding {
				continue
			}
			op := clusterproc.Op{Side: l.config.Side, Due: due, Key: random.Uint32N(keys)}
			switch random.IntN(20) {
			case 0:
				op.Kind, op.Key = clusterproc.Grant, random.Uint32N(locks)
			case 1, 2, 3, 4, 5:
				op.Kind = clusterproc.Get
			}
			which := random.IntN(2)
			op.Only = which == 0
			l.under.Add(1)
			all.Go(func() {
				defer l.under.Add(-1)
				l.do(ctx, l.clients[which], op)
			})
		}
		select {
		case <-ticker.C:
		case <-quit:
			return
		}
	}
}

// do performs one operation. If a counter operation fails, the method keeps reading the
// counter until a read succeeds or the window ends. These reads show how long the key was
// unavailable.
func (l *loader) do(ctx context.Context, c *client.Client, op clusterproc.Op) {
	for answered := false; !answered && ctx.Err() == nil; {
		answered = l.once(ctx, c, op)
		op.Kind, op.Due = clusterproc.Get, clusterproc.Now()
	}
}

// once makes one attempt. The result is false if a counter operation failed.
func (l *loader) once(ctx context.Context, c *client.Client, op clusterproc.Op) bool {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	op.Sent = clusterproc.Now()
	switch op.Kind {
	case clusterproc.Grant:
		l.lock(ctx, c, op)
		return true // there is no counter to probe
	case clusterproc.Get:
		var reply quernv1.CounterServiceGetResponse
		request := &quernv1.CounterServiceGetRequest{Key: counterKey(op.Key)}
		return l.counter(ctx, c, op, &handles.Operation{Method: invoke.CounterGet, Request: request, Reply: &reply}, &reply)
	default:
		var reply quernv1.CounterServiceAddResponse
		request := &quernv1.CounterServiceAddRequest{Key: counterKey(op.Key)}
		return l.counter(ctx, c, op, &handles.Operation{Method: invoke.CounterAdd, Request: request, Reply: &reply}, &reply)
	}
}

// counter makes one counter call. The reply is read only on success, because the client may
// still be using the reply message after a failure.
func (l *loader) counter(ctx context.Context, c *client.Client, op clusterproc.Op, call *handles.Operation, reply interface{ GetValue() int64 }) bool {
	call.Key = counterKey(op.Key)
	err := c.Invoke(ctx, call)
	op.End, op.Outcome = clusterproc.Now(), outcomeOf(err)
	if err == nil {
		op.Value = reply.GetValue()
		op.Shard = call.Origin.Shard
		op.Epoch = call.Origin.Epoch
		op.Node = uint8(clusterproc.Number(call.Origin.Node))
		l.saw(op)
	}
	l.note(op)
	return err == nil
}

// lock acquires a lock and releases it immediately. If another owner holds the lock, nothing is
// recorded.
func (l *loader) lock(ctx context.Context, c *client.Client, op clusterproc.Op) {
	lock := c.Lock(lockKey(op.Key))
	owner := strconv.Itoa(int(l.config.Side)) + "-" + strconv.FormatUint(l.owners.Add(1), 10)
	grant, err := lock.Grant(ctx, handles.LockOptions{Owner: owner, TTL: lockTTL, Wait: -1})
	op.End = clusterproc.Now()
	op.Outcome = outcomeOf(err)
	op.Value = int64(grant.Token)
	if err != nil || !grant.Held {
		if err != nil {
			l.note(op)
		}
		return
	}
	l.note(op)
	op.Kind = clusterproc.Release
	op.Due = op.End
	op.Sent = clusterproc.Now()
	err = lock.Release(ctx, grant.Token)
	op.End, op.Outcome = clusterproc.Now(), outcomeOf(err)
	l.note(op)
}

func outcomeOf(err error) clusterproc.Outcome {
	switch {
	case err == nil:
		return clusterproc.Done
	case failure.OutcomeOf(err) == failure.NotDone:
		return clusterproc.NotDone
	default:
		return clusterproc.Unknown
	}
}

func (l *loader) note(op clusterproc.Op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops = append(l.ops, op)
}

// saw records op's send time if op is the latest operation to which the serving node has
// replied.
func (l *loader) saw(op clusterproc.Op) {
	if int(op.Node) >= len(l.seen) {
		return
	}
	for at := &l.seen[op.Node]; ; {
		before := at.Load()
		if before >= op.Sent || at.CompareAndSwap(before, op.Sent) {
			return
		}
	}
}

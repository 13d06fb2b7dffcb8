//go:build long

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// The value of each record is its offset. So a meter refuses a record that is repeated or late, and its count
// shows a lost one.

const (
	meters  = 10
	timeout = 2 * time.Minute
)

// TestMain lets the test binary stand in for the program.
func TestMain(m *testing.M) {
	if os.Getenv("INGEST_MAIN") != "" {
		main()
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, cmd *exec.Cmd, data string) *nodeproc.Process {
	t.Helper()
	cmd.SysProcAttr = nodeproc.EndWithParent()
	p, err := nodeproc.Run(cmd, data)
	must(t, err)
	t.Cleanup(p.Kill)
	return p
}

// broker is a private NATS server with the stream.
type broker struct {
	jetstream.JetStream

	t         *testing.T
	addr, dir string
	process   *nodeproc.Process
	stream    jetstream.Stream
	last      uint64 // the offset of the newest record
}

func newBroker(t *testing.T) *broker {
	t.Helper()
	t.Parallel()
	b := &broker{t: t, addr: freeport.Addr(t), dir: t.TempDir()}
	b.start()
	var err error
	b.JetStream, err = connect(b.addr)
	must(t, err)
	t.Cleanup(b.Conn().Close)
	b.createStream()
	return b
}

func (b *broker) start() {
	binary, err := exec.LookPath("../../.tools/nats-server/bin/nats-server")
	if err != nil {
		testservice.Lacking(b.t, "nats", "make nats builds it")
	}
	testservice.Used(b.t, "nats", "with JetStream")
	host, port, _ := net.SplitHostPort(b.addr)
	b.process = run(b.t, exec.Command(binary, "--jetstream", "--addr", host, "--port", port, "--store_dir", b.dir), "")
	must(b.t, b.process.Until(b.t.Context(), func() bool { return strings.Contains(b.process.Stderr(), "Server is ready") }))
}

func (b *broker) createStream() {
	var err error
	b.stream, err = b.CreateStream(b.t.Context(), jetstream.StreamConfig{Name: streamName})
	must(b.t, err)
	b.last = 0
}

func (b *broker) send(data ...string) {
	poll.Within(b.t, timeout, "NATS is connected", b.Conn().IsConnected)
	for _, one := range data {
		_, err := b.PublishAsync(streamName, []byte(one))
		must(b.t, err)
		b.last++
	}
	<-b.PublishAsyncComplete()
}

func (b *broker) publish(n uint64) {
	var data []string
	for offset := b.last + 1; offset <= b.last+n; offset++ {
		data = append(data, fmt.Sprintf(`{"Meter":"m%d","Value":%d}`, offset%meters, offset))
	}
	b.send(data...)
}

func (b *broker) consumer(to handles.Invoker) consumer {
	return consumer{broker: b, partition: PartitionAt(to, streamName), pause: 100 * time.Millisecond, log: slog.New(slog.NewTextHandler(b.t.Output(), nil))}
}

// consume runs a consumer, which must not stop by itself.
func (b *broker) consume(to handles.Invoker) (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := b.consumer(to).run(ctx); !errors.Is(err, context.Canceled) {
			b.t.Errorf("a consumer has stopped: %v", err)
		}
	}()
	stop = func() {
		cancel()
		<-done
	}
	b.t.Cleanup(stop)
	return stop
}

func (b *broker) wantStop(to handles.Invoker, text string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), timeout)
	defer cancel()
	if err := b.consumer(to).run(ctx); !strings.Contains(err.Error(), text) {
		b.t.Fatalf("got %v; want an error with %q", err, text)
	}
}

func openNode(t *testing.T, meter *grains.Kind) *quern.Node {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{NewPartitionKind(), meter}})
	must(t, err)
	t.Cleanup(func() { must(t, node.Close(context.WithoutCancel(t.Context()))) })
	return node
}

// outcomes waits until n records are counted or rejected.
func outcomes(t *testing.T, to handles.Invoker, n uint64) (counted uint64, rejected []uint64) {
	t.Helper()
	poll.Within(t, timeout, fmt.Sprintf("%d records have arrived", n), func() bool {
		counted, rejected = 0, nil
		for i := range meters {
			m, err := MeterAt(to, fmt.Sprint("m", i)).Get(t.Context())
			must(t, err)
			counted += uint64(m.Readings)
		}
		for from := uint64(0); ; from = rejected[len(rejected)-1] + 1 {
			page, err := PartitionAt(to, streamName).Rejects(t.Context(), from)
			must(t, err)
			if len(page) == 0 {
				return counted+uint64(len(rejected)) >= n
			}
			for _, r := range page {
				rejected = append(rejected, r.Offset)
			}
		}
	})
	return counted, rejected
}

func wantOutcomes(t *testing.T, to handles.Invoker, want uint64, wantRejected ...uint64) {
	t.Helper()
	if counted, rejected := outcomes(t, to, want+uint64(len(wantRejected))); counted != want || !slices.Equal(rejected, wantRejected) {
		t.Fatalf("counted %d and rejected %v; want %d and %v", counted, rejected, want, wantRejected)
	}
}

// invoker lets a test act around the calls of a consumer.
type invoker func(context.Context, *handles.Operation) error

func (f invoker) Invoke(ctx context.Context, op *handles.Operation) error { return f(ctx, op) }

// TestCrashesAndRivals kills the program and the broker while two further consumers compete with the program's own.
func TestCrashesAndRivals(t *testing.T) {
	b := newBroker(t)
	addr, data := freeport.Addr(t), t.TempDir()
	start := func() *nodeproc.Process {
		cmd := exec.Command(os.Args[0], "--data", data, "--listen", addr, "--http", "127.0.0.1:0")
		cmd.Env = append(os.Environ(), "INGEST_MAIN=1", "NATS_URL="+b.addr)
		p := run(t, cmd, data)
		_, err := p.Ready(t.Context())
		must(t, err)
		return p
	}
	program := start()
	c, err := client.Dial(t.Context(), addr)
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	b.publish(100)
	wantOutcomes(t, c, 100)

	b.consume(c)
	b.consume(c)
	for round := range 6 {
		before := b.last
		b.publish(2000)
		counted, _ := outcomes(t, c, before+1)
		if round%3 == 1 {
			b.process.Kill()
			b.start()
		} else {
			program.Kill()
			program = start()
		}
		t.Logf("round %d: killed a process at %d of %d records", round, counted, b.last)
	}
	wantOutcomes(t, c, b.last)
}

func TestFailedAndRepeatedCalls(t *testing.T) {
	b := newBroker(t)
	node := openNode(t, NewMeterKind())
	b.publish(2000)
	calls := 0
	b.consume(invoker(func(ctx context.Context, op *handles.Operation) error {
		calls++
		if calls%7 == 0 {
			return failure.New(failure.Overloaded, "try again later")
		}
		err := errors.Join(node.Invoke(ctx, op), node.Invoke(ctx, op))
		if calls%7 == 4 {
			return failure.New(failure.OutcomeUnknown, "the reply was lost")
		}
		return err
	}))
	wantOutcomes(t, node, 2000)
}

// TestRestore moves a running consumer to a node that has only the first records.
func TestRestore(t *testing.T) {
	b := newBroker(t)
	lost, restored := openNode(t, NewMeterKind()), openNode(t, NewMeterKind())
	b.publish(100)
	stop := b.consume(restored)
	wantOutcomes(t, restored, 100)
	stop()

	b.publish(900)
	b.consume(invoker(func(ctx context.Context, op *handles.Operation) error {
		if next, _ := PartitionAt(lost, streamName).Offset(ctx); next < 500 {
			return lost.Invoke(ctx, op)
		}
		return restored.Invoke(ctx, op)
	}))
	wantOutcomes(t, restored, 1000)
}

func TestDroppedOffsets(t *testing.T) {
	b := newBroker(t)
	node := openNode(t, NewMeterKind())
	partition := PartitionAt(node, streamName)
	b.publish(100)
	must(t, b.stream.Purge(t.Context(), jetstream.WithPurgeSequence(11)))
	must(t, b.stream.DeleteMsg(t.Context(), 51))
	b.wantStop(node, "lacks the offset 1; its first is 11")
	wantOutcomes(t, node, 0)

	must(t, partition.Skip(t.Context(), 11))
	b.wantStop(node, "lacks the offset 51;")
	wantOutcomes(t, node, 40)

	must(t, partition.Skip(t.Context(), 52))
	must(t, b.stream.Purge(t.Context()))
	b.wantStop(node, "lacks the offset 52;") // no later record shows this gap

	must(t, partition.Skip(t.Context(), 150))
	b.wantStop(node, "lacks the offset 150;") // as if the broker had lost its newest records

	must(t, b.DeleteStream(t.Context(), streamName))
	b.createStream()
	b.publish(200)
	b.wantStop(node, "belongs to the log")
	wantOutcomes(t, node, 40)
}

func TestARivalHasPassedTheDroppedOffset(t *testing.T) {
	b := newBroker(t)
	node := openNode(t, NewMeterKind())
	b.publish(100)
	asked, dropped := make(chan struct{}), make(chan struct{})
	calls := 0
	b.consume(invoker(func(ctx context.Context, op *handles.Operation) error {
		err := node.Invoke(ctx, op)
		calls++
		if calls == 1 {
			close(asked)
			select {
			case <-dropped:
			case <-ctx.Done():
			}
		}
		return err
	}))
	<-asked
	stop := b.consume(node)
	wantOutcomes(t, node, 100)
	stop()
	must(t, b.stream.Purge(t.Context()))
	close(dropped)
	b.publish(100)
	wantOutcomes(t, node, 200)
}

func TestBadRecordsAreKept(t *testing.T) {
	b := newBroker(t)
	node := openNode(t, NewMeterKind())
	b.send("", "\xff", `{"Value":1}`, `{"Meter":"m1","Value":-1}`, `{"Meter":"`+strings.Repeat("m", 900_000)+`"}`)
	b.publish(10)
	b.consume(node)
	wantOutcomes(t, node, 10, 1, 2, 3, 4, 5)
}

// TestARefusingRecipient checks that refused records are kept, and can be sent again.
func TestARefusingRecipient(t *testing.T) {
	b := newBroker(t)
	var repaired atomic.Bool
	node := openNode(t, grains.New(MeterKind,
		grains.OnRead(MeterMethods.Get, func(n *int64, _ *grains.View, _ struct{}) (Meter, error) { return Meter{Readings: *n}, nil }),
		grains.OnWrite(MeterMethods.Count, func(n *int64, _ *grains.Turn, _ Record) (none struct{}, _ error) {
			if !repaired.Load() {
				return none, failure.Refusal("BROKEN")
			}
			*n++
			return none, nil
		})))
	b.consume(node)
	partition := PartitionAt(node, streamName)
	poll.Within(t, timeout, "a record has returned", func() bool {
		if next, _ := partition.Offset(t.Context()); next >= b.last {
			b.send(slices.Repeat([]string{`{"Meter":"m1"}`}, batchSize)...)
		}
		returned, _ := partition.Rejects(t.Context(), 0)
		return len(returned) > 0
	})
	repaired.Store(true)
	counted, rejected := outcomes(t, node, b.last)
	t.Logf("counted %d and rejected %d", counted, len(rejected))
	for _, offset := range rejected {
		must(t, partition.Retry(t.Context(), offset))
		if err := partition.Retry(t.Context(), offset); !errors.Is(err, NoRecord) {
			t.Fatalf("the second retry returns %v", err)
		}
	}
	wantOutcomes(t, node, b.last)
}

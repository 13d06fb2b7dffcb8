package web

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

// These benchmarks report the CPU time of the whole process, so their clients do little but write and read bytes.

type invoiceRow struct {
	Key, Customer, Status string
	Cents                 int
}

var (
	bill     = grains.Write[int, int]("Ledger", "Bill")
	invoices = grains.Read[int, []invoiceRow]("Ledger", "Invoices")
)

// openLedgers opens a durable node that has an HTTP port.
func openLedgers(b *testing.B) *quern.Node {
	b.Helper()
	ledgers := grains.New("Ledger",
		grains.OnWrite(bill, func(sum *int, _ *grains.Turn, cents int) (int, error) {
			*sum += cents
			return *sum, nil
		}),
		grains.OnRead(invoices, func(sum *int, _ *grains.View, n int) (rows []invoiceRow, _ error) {
			for i := range n {
				rows = append(rows, invoiceRow{"acme/" + strconv.Itoa(1000+i), "Globex Corporation", "open", *sum})
			}
			return rows, nil
		}))
	node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{ledgers}, Logger: quiet})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = node.Close(context.WithoutCancel(b.Context())) })
	return node
}

// postOn sends a request, and returns the body of its response.
func postOn(c net.Conn, in *bufio.Reader, path, mediaType string, body []byte) (io.Reader, error) {
	fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s", path, mediaType, len(body), body)
	response, err := http.ReadResponse(in, nil) //nolint:bodyclose // the connection is closed
	if err != nil {
		return nil, err
	}
	return response.Body, nil
}

// BenchmarkBatch measures a durable write with an idempotency key, in a batch of 32.
func BenchmarkBatch(b *testing.B) {
	const callers = 8
	b.Run("port", func(b *testing.B) { measureBatches(b, dial(b, openLedgers(b).HTTPAddr(), callers)) })
	b.Run("web", func(b *testing.B) {
		measureBatches(b, dialSite(b, quern.Batches(openLedgers(b).Web(bill.Allow(grains.LoggedIn))), callers))
	})
}

func measureBatches(b *testing.B, conns []net.Conn) {
	b.Helper()
	const batches, calls = 16, 32
	send := func(c net.Conn) {
		in := bufio.NewReader(c)
		var body []byte
		var results bytes.Buffer
		for range batches {
			body = body[:0]
			for range calls {
				body = strconv.AppendInt(append(body, `,{"key":"k`...), rand.Int64N(1000), 10)
				body = strconv.AppendUint(append(body, `","idempotencyKey":"`...), rand.Uint64(), 16)
				body = append(body, `","request":1}`...)
			}
			body[0] = '['
			results.Reset()
			response, err := postOn(c, in, "/Ledger/Bill?keyed=writes&pulse=1", batchType, append(body, ']'))
			if err == nil {
				_, err = results.ReadFrom(response)
			}
			if bytes.Count(results.Bytes(), []byte(`"status":200`)) != calls {
				b.Errorf("got %s, %v", &results, err)
				return
			}
		}
	}
	reportCPU(b, "call", len(conns)*batches*calls, func() {
		var all sync.WaitGroup
		for _, c := range conns {
			all.Go(func() { send(c) })
		}
		all.Wait()
	})
}

// BenchmarkView measures sending one reply to one of many browsers that watch the same list.
func BenchmarkView(b *testing.B) {
	for _, rows := range []int{1, 50} {
		b.Run(fmt.Sprint("rows=", rows), func(b *testing.B) {
			node := openLedgers(b)
			views := fmt.Appendf(nil, `{"views":[{"path":"/Ledger/Invoices?key=acme&request=%d"}]}`, rows)
			var browsers []*bufio.Reader
			for _, c := range dialSite(b, node.Web(invoices.Allow(grains.LoggedIn)), 500) {
				events, err := postOn(c, bufio.NewReader(c), "/views", "application/json", views)
				if err != nil {
					b.Fatal(err)
				}
				browsers = append(browsers, bufio.NewReader(events))
			}
			awaitReplies(b, browsers)
			reportCPU(b, "reply", len(browsers), func() {
				if _, err := bill.Call(b.Context(), node, "acme", 1); err != nil {
					b.Fatal(err)
				}
				awaitReplies(b, browsers)
			})
		})
	}
}

func awaitReplies(b *testing.B, browsers []*bufio.Reader) {
	b.Helper()
	for _, events := range browsers {
		for {
			line, err := events.ReadSlice('\n')
			if err != nil {
				b.Fatal(err)
			}
			if bytes.Contains(line, []byte(`"reply"`)) {
				break
			}
		}
	}
}

// reportCPU repeats a function that does n units of work, and reports the CPU time of a unit.
func reportCPU(b *testing.B, unit string, n int, round func()) {
	b.Helper()
	round() // loads the grains
	before := machine.CPUTime()
	for b.Loop() {
		round()
	}
	b.ReportMetric(float64(machine.CPUTime()-before)/float64(b.N*n), "cpu-ns/"+unit)
}

package data_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// BenchmarkValues measures calls with values of 10 kB, from 16 callers. The CPU time includes that of the callers.
func BenchmarkValues(b *testing.B) {
	type (
		line struct {
			Key, Name string
			Count     int
		}
		order struct{ Lines []line }
		shop  struct {
			At    int64
			Note  string
			Stock map[string]int
		}
		message = *quernv1.KeyServiceFindResponse
	)
	plain, typed := order{}, new(quernv1.KeyServiceFindResponse)
	for i := range 100 {
		l := line{fmt.Sprint("product-", i), strings.Repeat("a name, ", 7), i}
		plain.Lines = append(plain.Lines, l)
		typed.Grains = append(typed.Grains, &quernv1.FoundGrain{Key: l.Key, Value: l.Name, StateVersion: uint32(i)})
	}
	var (
		putPlain   = grains.Write[order, int]("Shop", "PutPlain")
		putMessage = grains.Write[message, int]("Shop", "PutMessage")
		getPlain   = grains.Read[int, order]("Shop", "GetPlain")
		getMessage = grains.Read[int, message]("Shop", "GetMessage")
		add        = grains.Write[int64, int64]("Shop", "Add")
		stock      = grains.Write[int, int]("Shop", "Stock")
		getTime    = grains.Read[int, int64]("Shop", "GetTime")
		newest     = grains.Read[int64, []line]("Shop", "Newest")
		sell       = grains.Write[int64, int]("Sale", "Sell")
		byTime     = grains.NewIndex[shop, int64]("Sale", "byTime")
	)
	page := func(ctx context.Context, to handles.Invoker, until int64) ([]line, error) {
		matches, _, err := byTime.Page(ctx, to, grains.Range[int64]{To: &until, Backward: true}, 20)
		rows := make([]line, len(matches))
		for i, m := range matches {
			rows[i] = line{m.Key, m.State.Note, int(m.Value)}
		}
		return rows, err
	}
	shops := grains.New("Shop",
		grains.OnWrite(putPlain, func(s *shop, _ *grains.Turn, in order) (int, error) {
			s.At++
			return len(in.Lines), nil
		}),
		grains.OnWrite(putMessage, func(s *shop, _ *grains.Turn, in message) (int, error) {
			s.At++
			return len(in.GetGrains()), nil
		}),
		grains.OnRead(getPlain, func(*shop, *grains.View, int) (order, error) { return plain, nil }),
		grains.OnRead(getMessage, func(*shop, *grains.View, int) (message, error) { return typed, nil }),
		grains.OnWrite(add, func(s *shop, _ *grains.Turn, n int64) (int64, error) {
			s.At += n
			return s.At, nil
		}),
		grains.OnWrite(stock, func(s *shop, _ *grains.Turn, kB int) (int, error) {
			s.Stock = make(map[string]int)
			for i := range 10 * kB {
				s.Stock[fmt.Sprintf("%092d", i)] = i
			}
			return 0, nil
		}),
		grains.OnRead(getTime, func(s *shop, _ *grains.View, _ int) (int64, error) { return s.At, nil }),
		grains.OnQuery(newest, func(_ *shop, q *grains.Query, until int64) ([]line, error) { return page(q, q, until) }),
	)
	sales := grains.New("Sale",
		grains.OnWrite(sell, func(s *shop, _ *grains.Turn, at int64) (int, error) {
			s.At, s.Note = at, strings.Repeat("n", 80)
			return 0, nil
		}),
		grains.OnIndex(byTime, func(s *shop) []int64 { return []int64{s.At} }),
	)
	ctx := b.Context()
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	n, err := quern.Open(ctx, quern.Config{
		Store: quern.StoreEmbedded, DataDir: b.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0",
		Kinds: []*grains.Kind{shops, sales}, MinFreeBytes: -1, Logger: slog.New(slog.DiscardHandler),
	})
	must(err)
	defer n.Close(ctx)
	c, err := client.Dial(ctx, n.GRPCAddr())
	must(err)
	defer c.Close()
	const callers, rows = 16, 2000
	fill := handles.NewBatch(n)
	for at := range int64(rows) {
		sell.Batch(fill, fmt.Sprint("sale-", at), at)
	}
	for i := range callers {
		stock.Batch(fill, fmt.Sprint("10kB-", i), 10)
		stock.Batch(fill, fmt.Sprint("500kB-", i), 500)
	}
	must(fill.Do(ctx))

	web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}
	defer web.CloseIdleConnections()
	post := func(method, media string, body []byte, keyed bool) func(string, int64) error {
		return func(key string, number int64) error {
			r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+n.HTTPAddr()+"/Shop/"+method+"?key="+key, bytes.NewReader(body))
			r.Header.Set("Content-Type", "application/"+media)
			r.Header.Set("Accept-Encoding", "identity")
			if keyed {
				r.Header.Set("Idempotency-Key", strconv.FormatInt(number, 10))
			}
			response, err := web.Do(r)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			if _, err = io.Copy(io.Discard, response.Body); response.StatusCode != http.StatusOK {
				return fmt.Errorf("status %d", response.StatusCode)
			}
			return err
		}
	}
	errorOf := func(_ any, err error) error { return err }
	asJSON, _ := json.Marshal(plain)
	asProtoJSON, _ := protojson.Marshal(typed)
	asProto, _ := proto.Marshal(typed)
	var numbers atomic.Int64
	for _, load := range []struct {
		name string
		call func(key string, number int64) error
	}{
		{"getter/10kB", func(key string, _ int64) error { return errorOf(getTime.Call(ctx, c, "10kB-"+key, 0)) }},
		{"getter/500kB", func(key string, _ int64) error { return errorOf(getTime.Call(ctx, c, "500kB-"+key, 0)) }},
		{"request/struct", post("PutPlain", "json", asJSON, false)},
		{"request/struct+key", post("PutPlain", "json", asJSON, true)},
		{"request/binary", post("PutMessage", "proto", asProto, false)},
		{"request/binary+key", post("PutMessage", "proto", asProto, true)},
		{"request/protojson", post("PutMessage", "json", asProtoJSON, false)},
		{"request/protojson+key", post("PutMessage", "json", asProtoJSON, true)},
		{"request/go", func(key string, _ int64) error { return errorOf(putPlain.Call(ctx, c, key, plain)) }},
		{"request/go+key", func(key string, number int64) error {
			return errorOf(putPlain.IdempotencyKey(strconv.FormatInt(number, 10)).Call(ctx, c, key, plain))
		}},
		{"reply/struct", post("GetPlain", "json", []byte("0"), false)},
		{"reply/protojson", post("GetMessage", "json", []byte("0"), false)},
		{"reply/go-struct", func(key string, _ int64) error { return errorOf(getPlain.Call(ctx, c, key, 0)) }},
		{"reply/go-message", func(key string, _ int64) error {
			out, err := getMessage.Call(ctx, c, key, 0)
			if err == nil && len(out.GetGrains()) != len(typed.GetGrains()) {
				return fmt.Errorf("the reply is %v", out)
			}
			return err
		}},
		{"list/page", func(_ string, number int64) error { return errorOf(page(ctx, c, number*97%rows)) }},
		{"list/method", func(key string, number int64) error { return errorOf(newest.Call(ctx, c, key, number*97%rows)) }},
		{"transfer", func(key string, number int64) error {
			txn := handles.NewTxn(c, key).IdempotencyKey(strconv.FormatInt(number, 10))
			add.In(txn, "other-"+key, -1)
			add.In(txn, key, 1)
			return txn.Commit(ctx)
		}},
	} {
		b.Run(load.name, func(b *testing.B) {
			b.ReportAllocs()
			began, last := machine.CPUTime(), numbers.Load()+int64(b.N)
			var all sync.WaitGroup
			for caller := range callers {
				all.Go(func() {
					for number := numbers.Add(1); number <= last; number = numbers.Add(1) {
						if err := load.call(strconv.Itoa(caller), number); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
			b.ReportMetric(float64(machine.CPUTime()-began)/float64(b.N), "cpu-ns/op")
		})
	}
}

package node_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// recorder is a span processor that keeps the spans that have ended.
type recorder struct {
	mu    sync.Mutex
	open  int
	ended []sdktrace.ReadOnlySpan
}

func (r *recorder) OnStart(context.Context, sdktrace.ReadWriteSpan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open++
}

func (r *recorder) OnEnd(s sdktrace.ReadOnlySpan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open--
	r.ended = append(r.ended, s)
}

func (*recorder) Shutdown(context.Context) error   { return nil }
func (*recorder) ForceFlush(context.Context) error { return nil }

// take returns the recorded spans as an indented tree with sorted siblings, and forgets them. It fails
// the test if a span has not ended, or if a span reveals a secret.
func (r *recorder) take(t *testing.T) string {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open != 0 {
		t.Errorf("%d spans have not ended", r.open)
	}
	var children func(parent trace.SpanID, indent string) string
	children = func(parent trace.SpanID, indent string) string {
		var all []string
		for _, s := range r.ended {
			if s.Parent().SpanID() != parent {
				continue
			}
			if whole := fmt.Sprint(s.Name(), s.Attributes(), s.Status(), s.Events()); strings.Contains(whole, "secret") {
				t.Errorf("a span reveals a secret: %s", whole)
			}
			line := indent + s.Name()
			if s.SpanKind() == trace.SpanKindServer {
				line += " served"
			}
			for _, a := range s.Attributes() {
				if a.Key == "error.type" || a.Key == "quern.refusal" || a.Key == "quern.source" {
					line += " " + a.Value.AsString()
				}
			}
			all = append(all, line+strings.Repeat(" linked", len(s.Links()))+"\n"+children(s.SpanContext().SpanID(), indent+"  "))
		}
		slices.Sort(all)
		return strings.Join(all, "")
	}
	tree := children(trace.SpanID{}, "")
	if lines := strings.Count(tree, "\n"); lines != len(r.ended) {
		t.Errorf("%d spans have a parent that was not recorded", len(r.ended)-lines)
	}
	r.ended = nil
	return tree
}

// tracedChores is like chores, but its handlers start their own spans.
func tracedChores(tracer trace.Tracer) *grains.Kind {
	own := func(ctx context.Context) (context.Context, trace.Span) { return tracer.Start(ctx, "own") }
	return grains.New("Chore",
		grains.OnWrite(choreDo, func(n *int, _ *grains.Turn, how string) (int, error) { *n++; return 0, endAs(how) }),
		grains.OnRead(choreCount, func(n *int, _ *grains.View, _ struct{}) (int, error) { return *n, nil }),
		grains.OnWrite(choreStart, func(_ *int, t *grains.Turn, to string) (int, error) {
			_, span := own(t.TraceContext())
			defer span.End()
			choreWait.Send(t, to, t.Key())
			choreDo.Send(t, t.Key(), "", grains.After(time.Second))
			return 0, nil
		}),
		grains.OnWrite(choreWait, func(_ *int, t *grains.SlowTurn, back string) (int, error) {
			ctx, span := own(t)
			defer span.End()
			choreFetch.Start(t, "secret")
			return choreDo.Call(ctx, t, back, "")
		}),
		grains.OnTask(choreFetch, func(t *grains.TaskTurn, _ string) (int, error) {
			if t.Attempt() == 1 {
				return 0, endAs("fail")
			}
			_, span := own(t)
			defer span.End()
			return 0, nil
		}, func(*int, *grains.Turn, grains.Result[string, int]) error { return nil }),
	)
}

func TestTraces(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		spans := new(recorder)
		w.provider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
		tracer := w.provider.Tracer("test")
		w.kinds = []*grains.Kind{tracedChores(tracer)}
		all := w.openAll("", "", "")
		dial := func(o client.Options) *client.Client {
			o.Dial, o.OneNode = w.Network.Host("10.0.0.9").Dial, true
			c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), o)
			if err != nil {
				w.Fatal(err)
			}
			w.Cleanup(func() { c.Close() })
			return c
		}
		streamed, unary := dial(client.Options{}), dial(client.Options{Unary: true})
		here, second, third := keyAt(w, all[0], 1, "secret"), keyAt(w, all[0], 2, "secret"), keyAt(w, all[0], 3, "secret")
		do := func(to handles.Invoker, how string) func(context.Context) {
			return func(ctx context.Context) { _, _ = choreDo.Call(ctx, to, here, how) }
		}
		request := func(method, path, body string) func(context.Context) {
			return func(ctx context.Context) {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				q := httptest.NewRequestWithContext(ctx, method, path+"?key="+here, strings.NewReader(body))
				q.Header.Set("Content-Type", "application/json")
				if method == http.MethodGet {
					q.Header.Set("Accept", "text/event-stream")
				}
				all[0].Handler(w.kinds).ServeHTTP(httptest.NewRecorder(), q)
			}
		}
		start := func(ctx context.Context) {
			for _, to := range []handles.Invoker{streamed, unary, all[0]} {
				if _, err := choreStart.Call(ctx, to, second, third); err != nil {
					w.Error(err)
				}
			}
		}
		check := func(name, want string) {
			w.pass(3 * time.Second)
			if got := spans.take(w.T); got != strings.TrimPrefix(want, "\n") {
				w.Errorf("%s: the spans are\n%swant%s", name, got, want)
			}
		}

		unsampled := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{1}})
		quiet := trace.ContextWithSpanContext(w.Context(), unsampled)
		start(quiet)
		check("calls that are not sampled", "")

		q := httptest.NewRequestWithContext(w.Context(), http.MethodPost, "/Chore/Start?key="+second, strings.NewReader(`"`+third+`"`))
		q.Header.Set("Content-Type", "application/json")
		q.Header.Set("Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00")
		all[0].Handler(w.kinds).ServeHTTP(httptest.NewRecorder(), q)
		check("a request that is not sampled", "")

		malformed := callinfo.With(w.Context(), &callinfo.Info{TraceParent: "00-secret"})
		for _, c := range []*client.Client{streamed, unary} {
			do(c, "")(malformed)
			check("a malformed trace context", "\nChore/Do served\n  commit\n  handle Chore/Do call\n")
		}

		for _, test := range []struct {
			name string
			run  func(context.Context)
			want string
		}{
			{"a forwarded call with its consequences", func(ctx context.Context) {
				_, _ = choreStart.Call(quiet, streamed, second, third) // loads the inbox, so that the traced handler runs only once
				_, _ = choreStart.Call(ctx, streamed, second, third)
			}, `
handle Chore/Do reminder linked
root
  Chore/Start
    Chore/Start served
      Chore/Start served
        commit
        handle Chore/Start call
          handle Chore/Wait message
            handle Chore/Fetch result
            own
              Chore/Do
                Chore/Do served
                  commit
                  handle Chore/Do call
            task Chore/Fetch task
              own
            task Chore/Fetch task HANDLER_FAILED
          own
`},
			{"a request to the handler", request(http.MethodPost, "/Chore/Do", `""`), "\nroot\n  Chore/Do served\n    commit\n    handle Chore/Do call\n"},
			{"a watch", request(http.MethodGet, "/Chore/Count", ""), "\nroot\n  grain/Events served\n"},
			{"a failure", do(unary, "fail"), "\nroot\n  Chore/Do HANDLER_FAILED\n    Chore/Do served HANDLER_FAILED\n      handle Chore/Do call HANDLER_FAILED\n"},
			{"a panic", do(all[0], "panic"), "\nroot\n  Chore/Do HANDLER_FAILED\n    handle Chore/Do call HANDLER_FAILED\n"},
			{"a refusal", do(streamed, "refuse"), "\nroot\n  Chore/Do NO\n    Chore/Do served NO\n      handle Chore/Do call NO\n"},
			{"an undeclared method", func(ctx context.Context) {
				_, _ = grains.Write[string, int]("Chore", "secret").Call(ctx, all[0], here, "")
			}, "\nroot\n  grain/Write UNKNOWN_METHOD\n"},
			{"a batch of a built-in kind", func(ctx context.Context) {
				batch := handles.NewBatch(all[0])
				batch.CounterAdd(here, 1)
				_ = batch.Do(ctx)
			}, "\nroot\n  batch\n    commit\n"},
			{"a batch that panics", func(ctx context.Context) {
				defer func() { _ = recover() }()
				all[0].InvokeAll(ctx, []*handles.Operation{{Key: here}}) // the operation has no method
			}, "\nroot\n  batch INTERNAL\n"},
		} {
			ctx, root := tracer.Start(w.Context(), "root")
			test.run(ctx)
			root.End()
			check(test.name, test.want)
		}
	})
}

// TestTraceOfAbandonedTask checks that the span of a task ends even if the task's function hangs.
func TestTraceOfAbandonedTask(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		spans, release := new(recorder), make(chan struct{})
		provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
		hanging := grains.New("Chore",
			grains.OnWrite(choreDo, func(_ *int, t *grains.Turn, _ string) (int, error) {
				choreFetch.Start(t, "", grains.Timeout(time.Second), grains.Attempts(1))
				return 0, nil
			}),
			grains.OnTask(choreFetch, func(*grains.TaskTurn, string) (int, error) { <-release; return 0, nil },
				func(*int, *grains.Turn, grains.Result[string, int]) error { return nil }))
		n, err := node.Open(t.Context(), node.Config{
			Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{hanging}, TracerProvider: provider, Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		defer close(release)
		ctx, root := provider.Tracer("test").Start(t.Context(), "root")
		if _, err := choreDo.Call(ctx, n, "k", ""); err != nil {
			t.Fatal(err)
		}
		root.End()
		time.Sleep(time.Minute)
		if got := spans.take(t); !strings.Contains(got, "task Chore/Fetch task DEADLINE_EXCEEDED\n") {
			t.Errorf("the spans are\n%s", got)
		}
	})
}

// TestATraceCoversATransaction commits a transaction whose three grains are on three nodes. A handler may run
// more than once, so the test counts the methods and not their runs.
func TestATraceCoversATransaction(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		spans := new(recorder)
		w.provider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
		tracer := w.provider.Tracer("test")
		w.kinds = []*grains.Kind{tracedChores(tracer)}
		all := w.openAll("", "", "")
		here, second, third := keyAt(w, all[0], 1, "secret"), keyAt(w, all[0], 2, "secret"), keyAt(w, all[0], 3, "secret")

		ctx, root := tracer.Start(w.Context(), "root")
		txn := handles.NewTxn(all[0], second)
		choreDo.In(txn, here, "")
		choreCount.In(txn, second, struct{}{})
		choreStart.In(txn, third, here)
		if err := txn.Commit(ctx); err != nil {
			w.Fatal(err)
		}
		root.End()
		w.pass(3 * time.Second)
		tree := spans.take(w.T)
		_, underRoot, _ := strings.Cut(tree, "root\n") // the other traces are sorted before it
		for _, want := range []string{"handle Chore/Do call", "handle Chore/Count call", "handle Chore/Start call", "handle Chore/Wait message"} {
			if !strings.Contains(underRoot, want) {
				w.Errorf("the trace lacks %q:\n%s", want, tree)
			}
		}
	})
}

package doors

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command"
	"github.com/quern-io/quern/internal/wire"
)

// call is a call of a note. The field id is its idempotency key.
type call struct{ method, key, request, id string }

// A door makes a call, and returns its reply, the name of its refusal, or the reason of its failure.
type door func(context.Context, call) string

// doorsOf returns all doors of a node.
func doorsOf(t *testing.T, node *quern.Node) map[string]door {
	t.Helper()
	dial := func(o client.Options) *client.Client {
		c, err := client.DialWith(t.Context(), node.GRPCAddr(), o)
		check(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	serve := func(h http.Handler) string {
		s := httptest.NewServer(quern.Batches(h))
		t.Cleanup(s.Close)
		return s.URL
	}
	conn, err := grpc.NewClient("passthrough:///"+node.GRPCAddr(), grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	listener, web := "http://"+node.HTTPAddr(), serve(node.Web(routes()...))
	return map[string]door{
		"embedded":     typed(node),
		"client":       typed(dial(client.Options{})),
		"unary client": typed(dial(client.Options{Unary: true})),
		// These two reach the owner like the calls that a node without the kind has forwarded.
		"embedded as a write": asWrite(node),
		"client as a write":   asWrite(dial(client.Options{})),

		"gRPC":       stub(conn),
		"HTTP":       single(listener),
		"HTTP batch": batched(listener),
		"Web":        single(web),
		"Web batch":  batched(web),
		"shell":      shell(node.GRPCAddr()),
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func result(reply *text, err error) string {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return cmp.Or(string(e.Refusal()), e.Reason.String())
	}
	if err != nil {
		return err.Error()
	}
	return reply.GetValue()
}

// resultOfJSON is like result for a reply or an error in JSON.
func resultOfJSON(body []byte) string {
	var reply string
	if json.Unmarshal(body, &reply) == nil {
		return reply
	}
	var failed struct{ Refusal, Reason string }
	_ = json.Unmarshal(body, &failed) // otherwise the test shows the body
	return cmp.Or(failed.Refusal, failed.Reason, string(body))
}

func typed(to handles.Invoker) door {
	return func(ctx context.Context, c call) string {
		if slices.Contains(readMethods, c.method) {
			return result(read(c.method).Call(ctx, to, c.key, &text{Value: c.request}))
		}
		return asWrite(to)(ctx, c)
	}
}

func asWrite(to handles.Invoker) door {
	return func(ctx context.Context, c call) string {
		return result(write(c.method).IdempotencyKey(c.id).Call(ctx, to, c.key, &text{Value: c.request}))
	}
}

func stub(conn *grpc.ClientConn) door {
	return func(ctx context.Context, c call) string {
		ctx = metadata.AppendToOutgoingContext(ctx, "quern-key-bin", c.key)
		if c.id != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", c.id)
		}
		var reply text
		err := conn.Invoke(ctx, "/Note/"+c.method, &text{Value: c.request}, &reply)
		if e, ok := wire.FromStatus(status.Convert(err)); ok {
			err = e
		}
		return result(&reply, err)
	}
}

// post returns the body of the response, or the text of an error.
func post(ctx context.Context, to string, header http.Header, request any) []byte {
	body, err := json.Marshal(request)
	if err != nil {
		return []byte(err.Error())
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, to, bytes.NewReader(body))
	if err != nil {
		return []byte(err.Error())
	}
	r.Header = header
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		return []byte(err.Error())
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if err != nil {
		return []byte(err.Error())
	}
	return body
}

func single(base string) door {
	return func(ctx context.Context, c call) string {
		header := http.Header{"Content-Type": {"application/json"}}
		if c.id != "" {
			header.Set("Idempotency-Key", c.id)
		}
		return resultOfJSON(post(ctx, base+"/Note/"+c.method+"?key="+url.QueryEscape(c.key), header, c.request))
	}
}

func batched(base string) door {
	return func(ctx context.Context, c call) string {
		header := http.Header{"Content-Type": {"application/vnd.quern.batch+json"}}
		element := map[string]string{"key": c.key, "request": c.request}
		if c.id != "" {
			element["idempotencyKey"] = c.id
		}
		body := post(ctx, base+"/Note/"+c.method, header, []map[string]string{element})
		var line struct{ Body json.RawMessage }
		if json.Unmarshal(body, &line) != nil || line.Body == nil {
			return string(body)
		}
		return resultOfJSON(line.Body)
	}
}

func shell(addr string) door {
	return func(ctx context.Context, c call) string {
		args := []string{"grain", "call", "--json", "--timeout=10m", "--addr", addr, "Note/" + c.method, c.key, fmt.Sprintf("%q", c.request)}
		if c.id != "" {
			args = append(args, "--id", c.id)
		}
		var out bytes.Buffer
		command.Run(ctx, args, &out, &out)
		var printed struct{ Reply, Error json.RawMessage }
		if json.Unmarshal(out.Bytes(), &printed) != nil {
			return out.String()
		}
		return resultOfJSON(slices.Concat(printed.Reply, printed.Error))
	}
}

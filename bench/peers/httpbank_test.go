//go:build long && linux

package peers

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// httpBank calls a bank with JSON over HTTP/1.1. It formats the requests itself, because the client of
// net/http would need more processor time than the fastest servers.
type httpBank struct {
	routes
	idle chan *httpConn
}

// routes has the paths and bodies of a system's requests.
type routes struct {
	account  func(account, method string) (path string)
	transfer func(id, from, to string, cents int64) (path, body string)
}

// ownRoutes are served by bankHandler, and by the bank on workerd.
var ownRoutes = routes{
	account: func(account, method string) string { return "/Account/" + method + "?key=" + account },
	transfer: func(_, from, to string, cents int64) (string, string) {
		return "/Bank/Transfer", fmt.Sprintf(`{"From":%q,"To":%q,"Cents":%d}`, from, to, cents)
	},
}

var restateRoutes = routes{
	account:  func(account, method string) string { return "/Account/" + account + "/" + method },
	transfer: ownRoutes.transfer,
}

var quernRoutes = routes{
	account: ownRoutes.account,
	transfer: func(id, from, to string, cents int64) (string, string) {
		const add = `{"call":{"kind":"Account","method":"Add","key":%q,"json":"%d"}}`
		body := fmt.Sprintf(`{"key":%q,"idempotencyKey":%q,"operations":[`+add+`,`+add+`]}`, to, id, from, -cents, to, cents)
		return "/quern.v1.TransactionService/Commit", body
	},
}

// overHTTP returns a bank whose connections are spread over the given addresses.
func (t *trial) overHTTP(r routes, addrs ...string) httpBank {
	b := httpBank{r, make(chan *httpConn, callers)}
	for i := range callers {
		b.idle <- &httpConn{addr: addrs[i%len(addrs)]}
	}
	t.Cleanup(func() {
		for range callers {
			(<-b.idle).close()
		}
	})
	return b
}

func (b httpBank) deposit(ctx context.Context, id, account string, cents int64) error {
	_, err := b.post(ctx, b.account(account, "Add"), id, strconv.FormatInt(cents, 10))
	return err
}

func (b httpBank) transfer(ctx context.Context, id, from, to string, cents int64) error {
	path, body := b.routes.transfer(id, from, to, cents)
	_, err := b.post(ctx, path, id, body)
	return err
}

func (b httpBank) balance(ctx context.Context, account string) (int64, error) {
	reply, err := b.post(ctx, b.account(account, "Balance"), "", "{}")
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(reply)), 10, 64)
}

func (b httpBank) post(ctx context.Context, path, id, body string) ([]byte, error) {
	return b.postAs(ctx, "application/json", path, id, body)
}

func (b httpBank) postAs(ctx context.Context, contentType, path, id, body string) ([]byte, error) {
	headers := "Content-Type: " + contentType + "\r\n"
	if id != "" {
		headers += "Idempotency-Key: " + id + "\r\n"
	}
	c := <-b.idle
	defer func() { b.idle <- c }()
	const format = "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n%s\r\n%s"
	request := fmt.Appendf(nil, format, path, len(body), headers, body)
	for attempt := 1; ; attempt++ {
		reply, err := c.exchange(ctx, request)
		if !errors.Is(err, errUnavailable) || attempt == attempts {
			return reply, err
		}
		time.Sleep(retryPause)
	}
}

// Like the Go client, the callers over HTTP and gRPC repeat a request while its server is unavailable.
const (
	attempts   = 5
	retryPause = 200 * time.Millisecond
)

var errUnavailable = errors.New("the server is unavailable")

// httpConn is a connection that is opened on demand.
type httpConn struct {
	addr string
	conn net.Conn
	in   *bufio.Reader
	used time.Time
}

// longestIdle is less than the time after which workerd closes a connection.
const longestIdle = 3 * time.Second

func (c *httpConn) exchange(ctx context.Context, request []byte) (body []byte, err error) {
	if time.Since(c.used) > longestIdle {
		c.close()
		if c.conn, err = new(net.Dialer).DialContext(ctx, "tcp", c.addr); err != nil {
			return nil, err
		}
		c.in = bufio.NewReader(c.conn)
	}
	c.used = time.Now()
	if _, err := c.conn.Write(request); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err = io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusServiceUnavailable:
		return nil, fmt.Errorf("%w: %s", errUnavailable, body)
	case response.StatusCode >= http.StatusMultipleChoices:
		return nil, fmt.Errorf("%s: %s", response.Status, body)
	}
	return body, err
}

func (c *httpConn) close() {
	if c.conn != nil {
		_ = c.conn.Close()
	}
}

// bankHandler serves a bank with ownRoutes.
func bankHandler(b bank) http.Handler {
	type transfer struct {
		From, To string
		Cents    int64
	}
	mux := http.NewServeMux()
	handle(mux, "/Account/Add", func(ctx context.Context, id, account string, cents int64) (int64, error) {
		return 0, b.deposit(ctx, id, account, cents)
	})
	handle(mux, "/Account/Balance", func(ctx context.Context, _, account string, _ struct{}) (int64, error) {
		return b.balance(ctx, account)
	})
	handle(mux, "/Bank/Transfer", func(ctx context.Context, id, _ string, t transfer) (int64, error) {
		return 0, b.transfer(ctx, id, t.From, t.To, t.Cents)
	})
	return mux
}

func handle[In any](mux *http.ServeMux, path string, do func(ctx context.Context, id, key string, in In) (int64, error)) {
	mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
		var in In
		var out int64
		err := json.NewDecoder(r.Body).Decode(&in)
		if err == nil {
			out, err = do(r.Context(), r.Header.Get("Idempotency-Key"), r.URL.Query().Get("key"), in)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		_, _ = io.WriteString(w, strconv.FormatInt(out, 10))
	})
}

// Command chat runs a node with chat rooms, and serves a web page for them. The page calls the node
// directly, and follows a room's lines as server-sent events.
//
//	go run ./examples/chat
//
// Open http://localhost:8080 in two windows. Then kill the program and start it again: no line is
// lost or repeated. The example has no login, so anyone can write under any name.
package main

import (
	"context"
	"embed"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

const timeout = 10 * time.Second

//go:embed page
var files embed.FS

func main() {
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	cfg := quern.Config{Kinds: []*grains.Kind{rooms}, Logger: log}
	addr := flag.String("page", "127.0.0.1:8080", "loopback address of the web page")
	flag.StringVar(&cfg.DataDir, "data", "quern-chat", "data directory")
	flag.StringVar(&cfg.Listen, "listen", "127.0.0.1:7411", "address of the node's gRPC listener")
	flag.StringVar(&cfg.HTTP, "http", "127.0.0.1:7412", "address of the node's HTTP listener")
	flag.Parse()
	if err := run(*addr, cfg); err != nil {
		fmt.Fprintln(os.Stderr, "chat:", err)
		os.Exit(1)
	}
}

// run serves the page and the node until SIGINT or SIGTERM.
func run(addr string, cfg quern.Config) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if err != nil {
		return fmt.Errorf("%w; choose another address with -page", err)
	}
	defer listener.Close() //nolint:errcheck // the program is about to exit

	// The page and the node have different ports, so the node must allow the page's origin.
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	cfg.AllowOrigins = []string{"http://localhost:" + port, "http://" + listener.Addr().String()}
	node, err := quern.Open(ctx, cfg)
	if err != nil {
		return err
	}
	web := &http.Server{Handler: page("http://" + node.HTTPAddr()), ReadHeaderTimeout: timeout}
	failed := make(chan error, 1)
	go func() { failed <- web.Serve(listener) }()
	cfg.Logger.InfoContext(ctx, "the node is ready; open the page in a browser", slog.String("page", cfg.AllowOrigins[0]))

	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return errors.Join(err, web.Close(), node.Close(closing))
}

// page serves the web page's files, plus a script that contains the node's URL.
func page(node string) http.Handler {
	static, _ := fs.Sub(files, "page") // fails only for an invalid name
	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(static))
	mux.HandleFunc("GET /node.js", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/javascript")
		fmt.Fprintf(w, "export const node = %q;\n", node)
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The browser runs only the page's own scripts, and refuses to turn strings into markup.
		w.Header().Set("Content-Security-Policy", "default-src 'self'; img-src data:; connect-src "+node+"; require-trusted-types-for 'script'")
		mux.ServeHTTP(w, r)
	})
}

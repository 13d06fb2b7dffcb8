// Command chat runs a node with chat rooms, and serves a web page for them. The page calls the rooms
// through the program's own HTTP server, and follows a room's lines as server-sent events.
//
//	go run ./examples/chat
//
// Open http://localhost:8080 in a normal and in a private window, and log in under two names. Then kill
// the program and start it again: no line is lost or repeated. Anyone can read the rooms. The first
// login under a name sets its password, and nobody can write under that name without the password.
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
	"github.com/quern-io/quern/handles"
)

const timeout = 10 * time.Second

//go:embed page
var files embed.FS

func main() {
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	cfg := quern.Config{Kinds: []*grains.Kind{rooms, users}, Interceptors: []grains.Interceptor{authorize}, Logger: log}
	addr := flag.String("page", "127.0.0.1:8080", "loopback address of the web page")
	flag.StringVar(&cfg.DataDir, "data", "quern-chat", "data directory")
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
	defer listener.Close()

	node, err := quern.Open(ctx, cfg)
	if err != nil {
		return err
	}
	web := &http.Server{Handler: routes(node, node.Handler(rooms)), ReadHeaderTimeout: timeout}
	failed := make(chan error, 1)
	go func() { failed <- web.Serve(listener) }()
	cfg.Logger.InfoContext(ctx, "the node is ready; open the page in a browser", slog.String("page", "http://"+listener.Addr().String()))

	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return errors.Join(err, node.Close(closing), web.Close())
}

// routes serves the web page, the login and the rooms. The argument api is the node's handler for the
// rooms.
func routes(node handles.Invoker, api http.Handler) http.Handler {
	login := sessions{node}
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", login.identify(api)))
	mux.HandleFunc("POST /login", login.logIn)
	mux.HandleFunc("POST /logout", login.logOut)
	mux.HandleFunc("POST /me", login.me)
	mux.Handle("/", page())
	return http.NewCrossOriginProtection().Handler(mux) // pages of other sites must not use the cookie
}

// page serves the web page's files.
func page() http.Handler {
	static, _ := fs.Sub(files, "page") // fails only for an invalid name
	server := http.FileServerFS(static)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The browser runs only the page's own scripts, and refuses to turn strings into markup.
		w.Header().Set("Content-Security-Policy", "default-src 'self'; img-src data:; require-trusted-types-for 'script'")
		server.ServeHTTP(w, r)
	})
}
